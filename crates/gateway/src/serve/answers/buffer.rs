//! Limits the memory of the parts of answers that connections have taken and not written yet.
//!
//! HTTP/2 queues up to 64 KiB for each stream. They stay after the task of the stream has ended and, while the socket is
//! full, even after a reset. Only the end of the connection is certain to free them. So each part counts for its connection
//! until it is dropped, and the node closes a connection if all of them together have too much.
//!
//! The same rule applies to the parts of requests that no handler has read yet, with a limit of their own.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use axum::body::Bytes;
use tidemill_types::address::site;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Answers, SLOW_AFTER};

/// A buffer counts in whole units. So most parts need no lock, and a connection with less than one unit is never closed.
const UNIT_BYTES: usize = 64 * 1024;
/// Approximate memory of a part apart from its content: its frame, and the headers and the state of its stream.
const FRAME_BYTES: usize = 1024;

/// The parts that wait in one connection.
pub struct Buffer {
    answers: Answers,
    number: u64,
    site: IpAddr,
    unwritten: AtomicUsize,
    unread: AtomicUsize,
    close: CancellationToken,
}

#[derive(Clone, Copy)]
enum Direction {
    Answers,
    Requests,
}

/// The buffers of a node that have at least one unit, by their numbers.
#[derive(Default)]
pub(super) struct Buffers {
    bytes: usize,
    counted: BTreeMap<u64, Counted>,
}

struct Counted {
    site: IpAddr,
    bytes: usize,
    /// When the buffer last had less than one unit.
    since: Instant,
    close: CancellationToken,
}

/// A part counts until this is dropped.
struct Part {
    content: Box<[u8]>,
    buffer: Arc<Buffer>,
}

impl Buffer {
    /// Creates the buffer of a connection. It counts for the site of `address` even if that is a proxy, because the callers
    /// of a proxy may share a connection.
    pub fn new(answers: &Answers, address: IpAddr) -> Arc<Self> {
        let mut waiting = answers.lock();
        waiting.next += 1;
        Arc::new(Self {
            answers: answers.clone(),
            number: waiting.next,
            site: site(address),
            unwritten: AtomicUsize::new(0),
            unread: AtomicUsize::new(0),
            close: CancellationToken::new(),
        })
    }

    /// Runs the connection. Drops it and returns `None` if the node needs the memory of its buffer.
    pub fn serve<F: Future + Send>(
        &self,
        connection: F,
    ) -> impl Future<Output = Option<F::Output>> + Send {
        self.close.run_until_cancelled(connection)
    }

    /// Returns a copy of `content` that counts until it is dropped. A slice would keep all the memory around it.
    pub(super) fn part(self: &Arc<Self>, content: &[u8]) -> Bytes {
        let bytes = content.len() + FRAME_BYTES;
        let before = self.unwritten.fetch_add(bytes, Ordering::Relaxed);
        self.changed(Direction::Answers, before, before + bytes);
        Bytes::from_owner(Part {
            content: content.into(),
            buffer: Arc::clone(self),
        })
    }

    /// Sets the memory of the parts of requests that no handler has read yet.
    pub fn set_unread(&self, bytes: usize) {
        let before = self.unread.swap(bytes, Ordering::Relaxed);
        self.changed(Direction::Requests, before, bytes);
    }

    /// Counts the buffer again if its number of units has changed. Closes connections if there are too many bytes then.
    fn changed(&self, direction: Direction, before: usize, after: usize) {
        if before / UNIT_BYTES == after / UNIT_BYTES {
            return;
        }
        let now = Instant::now();
        let mut waiting = self.answers.lock();
        let (buffers, bytes, bytes_max) = match direction {
            Direction::Answers => (
                &mut waiting.buffers,
                &self.unwritten,
                self.answers.0.bytes_max,
            ),
            Direction::Requests => (
                &mut waiting.received,
                &self.unread,
                self.answers.0.received_bytes_max,
            ),
        };
        let earlier = buffers.remove(self.number);
        // Another thread may have changed it since `after`.
        let bytes = bytes.load(Ordering::Relaxed) / UNIT_BYTES * UNIT_BYTES;
        if bytes == 0 || self.close.is_cancelled() {
            return;
        }
        let counted = Counted {
            site: self.site,
            bytes,
            since: earlier.map_or(now, |earlier| earlier.since),
            close: self.close.clone(),
        };
        buffers.bytes += bytes;
        buffers.counted.insert(self.number, counted);
        for site in buffers.close_over(bytes_max, now) {
            match direction {
                Direction::Answers => self.answers.note_lost(&mut waiting, site, "memory"),
                Direction::Requests if waiting.may_log() => {
                    tracing::warn!(network = %site, "connections with unread requests are closed");
                }
                Direction::Requests => {}
            }
        }
    }
}

impl Buffers {
    /// Closes connections until the others have at most `bytes_max` bytes. Returns their sites.
    fn close_over(&mut self, bytes_max: usize, now: Instant) -> Vec<IpAddr> {
        let mut sites = Vec::new();
        while self.bytes > bytes_max
            && let Some(number) = self.heaviest(now)
            && let Some(lost) = self.remove(number)
        {
            lost.close.cancel();
            sites.push(lost.site);
        }
        sites
    }

    /// Returns the buffer whose connection is closed next: the heaviest one of the heaviest site.
    fn heaviest(&self, now: Instant) -> Option<u64> {
        let mut sites = BTreeMap::<IpAddr, u128>::new();
        for counted in self.counted.values() {
            *sites.entry(counted.site).or_default() += counted.weight(now);
        }
        let all = self.counted.iter();
        all.max_by_key(|(_, counted)| (sites.get(&counted.site).copied(), counted.weight(now)))
            .map(|(number, _)| *number)
    }

    fn remove(&mut self, number: u64) -> Option<Counted> {
        let counted = self.counted.remove(&number)?;
        self.bytes -= counted.bytes;
        Some(counted)
    }
}

impl Counted {
    /// Returns the bytes multiplied by their age, so that a burst for a fast reader weighs little. The age has a maximum, so
    /// that a small stream that has paused for hours weighs little too.
    fn weight(&self, now: Instant) -> u128 {
        let age = now.duration_since(self.since).min(SLOW_AFTER);
        self.bytes as u128 * (age.as_millis() + 1)
    }
}

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        &self.content
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        let bytes = self.content.len() + FRAME_BYTES;
        let before = self.buffer.unwritten.fetch_sub(bytes, Ordering::Relaxed);
        self.buffer
            .changed(Direction::Answers, before, before - bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Opens a connection that has not written this number of units.
    fn unwritten(answers: &Answers, site: u8, units: usize) -> (Arc<Buffer>, Bytes) {
        let buffer = Buffer::new(answers, [192, 0, site, 1].into());
        let part = buffer.part(&vec![0; units * UNIT_BYTES]);
        (buffer, part)
    }

    fn closed(connections: &[(Arc<Buffer>, Bytes)]) -> Vec<bool> {
        let all = connections.iter();
        all.map(|(buffer, _)| buffer.close.is_cancelled()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn greedy_site_loses_its_fullest_connection_and_others_keep_theirs() {
        let answers = Answers::with_limit(Arc::default(), 10 * UNIT_BYTES);
        let connections = [(1, 4), (2, 0), (2, 3), (2, 2), (2, 2)]
            .map(|(site, units)| unwritten(&answers, site, units));
        assert_eq!(closed(&connections), [false, false, true, false, false]);
        assert_eq!(answers.lock().buffers.bytes, 8 * UNIT_BYTES);
        drop(connections);
        let waiting = answers.lock();
        assert!(waiting.buffers.bytes == 0 && waiting.buffers.counted.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn site_with_most_unread_requests_loses_its_fullest_connection() {
        let answers = Answers::with_limit(Arc::default(), 10 * UNIT_BYTES);
        let connections = [(1, 4), (2, 0), (2, 3), (2, 2), (2, 2)].map(|(site, units)| {
            // Answers have a limit of their own.
            let (buffer, part) = unwritten(&answers, site, 1);
            buffer.set_unread(units * UNIT_BYTES);
            (buffer, part)
        });
        assert_eq!(closed(&connections), [false, false, true, false, false]);
        for (buffer, _) in &connections {
            buffer.set_unread(0);
        }
        assert_eq!(answers.lock().received.bytes, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_connection_is_closed_before_one_with_a_larger_burst() {
        let answers = Answers::with_limit(Arc::default(), 10 * UNIT_BYTES);
        let stalled = unwritten(&answers, 1, 3);
        tokio::time::advance(SLOW_AFTER).await;
        let burst = unwritten(&answers, 1, 8);
        assert_eq!(closed(&[stalled, burst]), [true, false]);
    }
}
