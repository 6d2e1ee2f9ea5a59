//! Tests of compressed bodies, bodies without a type, document types and long lists.

use std::io::Write as _;

use data_encoding::HEXLOWER;
use flate2::{
    Compression,
    write::{DeflateEncoder, GzEncoder, ZlibEncoder},
};
use tidemill_types::limits::WEBHOOK_GZIP_PARTS_MAX;

use super::*;

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(bytes).expect("written");
    encoder.finish().expect("compressed")
}

fn encoded(coding: &str, content_type: &str, body: impl Into<Bytes>) -> Request {
    let length = ("content-length", "7");
    with(
        post(content_type, body),
        &[("content-encoding", coding), length],
    )
}

#[test]
fn compressed_bodies_are_decompressed() {
    let text = b"{\"a\": 1.10}";
    let mut zlib = ZlibEncoder::new(Vec::new(), Compression::fast());
    zlib.write_all(text).expect("written");
    let mut deflate = DeflateEncoder::new(Vec::new(), Compression::fast());
    deflate.write_all(text).expect("written");
    let (zlib, deflate) = (zlib.finish(), deflate.finish());
    let twice = zlib.as_ref().expect("compressed").repeat(2);
    assert_eq!(status(&encoded("deflate", "application/json", twice)), 400);
    let members = [gzip(b"{\"a\":"), gzip(b" 1.10}")].concat();
    for (coding, body) in [
        ("gzip", gzip(text)),
        (" X-GZip ", gzip(text)),
        ("gzip", members),
        ("deflate", zlib.expect("compressed")),
        ("deflate", deflate.expect("compressed")),
        ("identity", text.to_vec()),
    ] {
        let message = message_of(&encoded(coding, "application/json", body)).expect(coding);
        assert_eq!(message.data, &text[..], "{coding}");
        // The flow gets the decompressed body, so these headers would be wrong.
        let is_decompressed = coding != "identity";
        let names = ["content-encoding", "content-length"];
        let is_shown = names.iter().any(|name| message.headers.contains_key(*name));
        assert_eq!(is_shown, !is_decompressed, "{coding}");
    }
    let file = message_of(&encoded("gzip", "text/csv", gzip(b"a;b"))).expect("a file");
    assert_eq!(file.attachments[ATTACHMENT], "a;b");
    assert_eq!(data(&encoded("gzip", "application/json", "")), json!({}));
    for broken in [gzip(text)[..12].to_vec(), text.to_vec(), vec![0x1f, 0x8b]] {
        for coding in ["gzip", "deflate"] {
            let request = encoded(coding, "application/json", broken.clone());
            assert_eq!(status(&request), 400, "{coding} {broken:?}");
        }
    }
}

#[test]
fn decompression_stops_at_the_size_limit() {
    let full = encoded("gzip", "image/png", gzip(&vec![0; BYTES_MAX]));
    assert!(message_of(&full).is_ok());
    // Everything after the limit is damaged. This would be another error if decompression went on.
    let mut bomb = gzip(&vec![0; BYTES_MAX + 1]);
    bomb.extend_from_slice(b"damaged");
    let bomb = encoded("gzip", "image/png", bomb);
    let error = message_of(&bomb).expect_err("too large");
    let expected = WebhookError::TooLargeDecompressed {
        bytes_max: BYTES_MAX,
    };
    assert_eq!(error, expected);
    assert_eq!(error.status(), 413);
}

#[test]
fn gzip_bodies_have_a_limited_number_of_parts() {
    let body = |parts| encoded("gzip", "application/json", gzip(b"").repeat(parts));
    assert_eq!(data(&body(WEBHOOK_GZIP_PARTS_MAX)), json!({}));
    assert_eq!(status(&body(WEBHOOK_GZIP_PARTS_MAX + 1)), 400);
}

#[test]
fn signature_covers_the_compressed_bytes() {
    let body = gzip(b"{}");
    let secret = Secret::new(SignatureScheme::Oih, "key").expect("a secret");
    let signature = HEXLOWER.encode(&signatures::hmac(b"key", &body));
    let headers = [("content-encoding", "gzip"), ("x-hmac", &*signature)];
    let request = with(post("application/json", body), &headers);
    let trigger = signed(SignatureScheme::Oih);
    let scheme = trigger.signature.as_ref().expect("a signature");
    let verified = verify(scheme, &secret, &request, Timestamp::from_millis(0));
    assert_eq!(verified, Ok(()));
    let message = message(&request, &trigger, BYTES_MAX).expect("a message");
    assert_eq!(message.data, "{}");
}

#[test]
fn bodies_without_a_type_are_json_or_attachments() {
    let untyped = |body: &'static str| Request {
        method: Method::Post,
        body: Bytes::from_static(body.as_bytes()),
        ..get("")
    };
    for (body, expected) in [
        ("", json!({})),
        ("\r\n", json!({})),
        (" {\"a\": [1]} ", json!({"a": [1]})),
        ("\u{feff}[1]", json!([1])),
    ] {
        assert_eq!(data(&untyped(body)), expected, "{body}");
        assert_eq!(data(&post(" ", body)), expected, "{body}");
    }
    for body in ["a=1", "{\"a\":", "<a/>"] {
        let message = message_of(&untyped(body)).expect("a message");
        assert_eq!(message.data, "{}");
        assert_eq!(message.attachments[ATTACHMENT], body);
    }
}

#[test]
fn xml_with_a_document_type_is_read() {
    for document_type in [
        "<!DOCTYPE a>",
        "<!DOCTYPE a SYSTEM \"http://x/a.dtd\">",
        "<!doctype a [<!ENTITY b \"]>\"> <!ELEMENT a ANY>]>",
        "<!DOCTYPE a [<!ENTITY b 'b'><!ENTITY c '&b;&b;&b;&b;'><!ENTITY d '&c;&c;&c;&c;'>]>",
    ] {
        let xml = format!("<?xml version='1.0'?>\n{document_type}\n<a>1 &lt; 2</a>");
        assert_eq!(
            data(&post("text/xml", xml)),
            json!({"a": "1 < 2"}),
            "{document_type}"
        );
    }
}

#[test]
fn lists_in_forms_have_any_length() {
    let texts = |from: usize, to: usize| (from..to).map(|n| n.to_string()).collect::<Vec<_>>();
    for (from, to) in [(0, 25), (1, 40), (0, 5_000)] {
        // In another order than that of the indices.
        let fields = (from..to).rev().map(|n| format!("i[{n}]={n}"));
        let form = fields.collect::<Vec<_>>().join("&");
        let request = post("application/x-www-form-urlencoded", form);
        assert_eq!(
            data(&request),
            json!({"i": texts(from, to)}),
            "{from} to {to}"
        );
    }
    let lines = (0..30).map(|n| format!("line[{n}][sku]=s{n}&line[{n}][tags][]=t"));
    let order = data(&get(&lines.collect::<Vec<_>>().join("&")));
    assert_eq!(order["line"][29], json!({"sku": "s29", "tags": ["t"]}));
    // An index costs no memory: the array has no gaps.
    let largest = usize::MAX;
    assert_eq!(
        data(&get(&format!("i[0]=a&i[{largest}]=b"))),
        json!({"i": {"0": "a", (largest.to_string()): "b"}})
    );
}

#[test]
fn form_names_its_own_character_set() {
    for (form, expected) in [
        ("charset=windows-1252&name=J%FCrgen", "Jürgen"),
        ("name=J%FCrgen&_charset_=iso-8859-1", "Jürgen"),
        // The field is not about the form, because the form is UTF-8.
        ("charset=windows-1252&name=J%C3%BCrgen", "Jürgen"),
    ] {
        let request = post("application/x-www-form-urlencoded", form);
        assert_eq!(data(&request)["name"], expected, "{form}");
    }
    let form = |text: &'static str| post("application/x-www-form-urlencoded", text);
    assert_eq!(status(&form("name=J%FCrgen")), 400);
    assert_eq!(status(&form("charset=klingon&name=J%FCrgen")), 415);
}
