//! The frames that the host and the processes of the runner exchange: the length of the rest and the length of the head
//! (4 bytes each, big-endian), the head as JSON, and a body.
//!
//! The other end runs code of flows, so the host trusts nothing that it reads.

use std::io;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use tidemill_types::limits::NODE_STATE_BYTES_MAX;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::task::spawn_blocking;

/// Maximum size of a head. The largest ones contain all settings that a run has written, with escaped characters.
const HEAD_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum size of a head without the content of its texts. Each value costs a hundred times its bytes once it is parsed, and
/// only the settings can have many.
const STRUCTURE_BYTES_MAX: usize = NODE_STATE_BYTES_MAX + 64 * 1024;
/// Larger heads are parsed on another thread, because this one serves the runs of all.
const PARSED_HERE_BYTES_MAX: usize = 16 * 1024;

/// Sends a frame whose body has several parts.
pub(crate) async fn write(
    stream: &mut UnixStream,
    head: &impl Serialize,
    parts: &[&[u8]],
) -> io::Result<()> {
    let head = serde_json::to_vec(head)?;
    let size = 4 + head.len() + parts.iter().map(|part| part.len()).sum::<usize>();
    let mut frame = Vec::with_capacity(8 + head.len());
    frame.extend_from_slice(&length(size)?);
    frame.extend_from_slice(&length(head.len())?);
    frame.extend_from_slice(&head);
    stream.write_all(&frame).await?;
    for part in parts {
        stream.write_all(part).await?;
    }
    Ok(())
}

/// Receives a frame with a body of at most `body_bytes_max`.
pub(crate) async fn read<T: DeserializeOwned + Send + 'static>(
    stream: &mut UnixStream,
    body_bytes_max: usize,
) -> io::Result<(T, Bytes)> {
    let size = stream.read_u32().await? as usize;
    let head = stream.read_u32().await? as usize;
    let body = size.checked_sub(4).and_then(|rest| rest.checked_sub(head));
    let Some(body) = body.filter(|&body| body <= body_bytes_max && head <= HEAD_BYTES_MAX) else {
        return Err(invalid("a frame has a wrong length"));
    };
    // The buffer grows with the data that arrives, so a false length costs no memory.
    let mut content = Vec::new();
    let wanted = (head + body) as u64;
    stream.take(wanted).read_to_end(&mut content).await?;
    if content.len() < head + body {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let mut content = Bytes::from(content);
    let head = content.split_to(head);
    let head = if head.len() <= PARSED_HERE_BYTES_MAX {
        serde_json::from_slice(&head)?
    } else {
        spawn_blocking(move || parse_large(&head)).await??
    };
    Ok((head, content))
}

fn parse_large<T: DeserializeOwned>(head: &[u8]) -> io::Result<T> {
    let (mut structure, mut is_text) = (0, false);
    let mut bytes = head.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' if is_text => _ = bytes.next(),
            b'"' => {
                is_text = !is_text;
                structure += 1;
            }
            _ => structure += usize::from(!is_text),
        }
        if structure > STRUCTURE_BYTES_MAX {
            return Err(invalid("a frame has too many values"));
        }
    }
    Ok(serde_json::from_slice(head)?)
}

fn length(bytes: usize) -> io::Result<[u8; 4]> {
    let length = u32::try_from(bytes).map_err(|_| invalid("a frame is too large"))?;
    Ok(length.to_be_bytes())
}

fn invalid(message: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[tokio::test]
    async fn frame_arrives_with_head_and_body() {
        let (mut here, mut there) = UnixStream::pair().expect("a pair of sockets");
        let head = json!({"id": 18_446_744_073_709_551_615_u64});
        write(&mut here, &head, &[b"ab", b"", b"c"])
            .await
            .expect("it fits the socket's buffer");
        let (read, body) = read::<Value>(&mut there, 3).await.expect("a whole frame");
        assert_eq!((read, &body[..]), (head, &b"abc"[..]));
    }

    #[test]
    fn large_head_may_have_long_texts_but_not_many_values() {
        let parse = |head: Value| parse_large::<Value>(head.to_string().as_bytes()).is_ok();
        assert!(parse(json!(["\",\\".repeat(STRUCTURE_BYTES_MAX)])));
        assert!(parse(json!(vec![1; NODE_STATE_BYTES_MAX / 2])));
        assert!(!parse(json!(["\\", vec![""; STRUCTURE_BYTES_MAX / 3]])));
    }

    #[tokio::test]
    async fn invalid_frames_are_rejected() {
        // A length below that of the head, a body over the limit, a head over the limit, a head that is no JSON, and an
        // incomplete frame.
        for (size, head, rest) in [
            (3_u32, 0_u32, ""),
            (10, 7, "{}"),
            (10, 0, "123456"),
            (u32::MAX, u32::MAX - 4, ""),
            (6, 2, "{]"),
            (8, 2, "{}"),
        ] {
            let (mut here, mut there) = UnixStream::pair().expect("a pair of sockets");
            let mut frame = [size.to_be_bytes(), head.to_be_bytes()].concat();
            frame.extend_from_slice(rest.as_bytes());
            here.write_all(&frame).await.expect("it fits the buffer");
            drop(here);
            let read = read::<Value>(&mut there, 5).await;
            assert!(read.is_err(), "{size}, {head}, {rest}: {read:?}");
        }
    }
}
