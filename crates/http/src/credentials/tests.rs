use super::*;

fn applied(credentials: &Credentials, url: &str) -> (Url, HeaderMap) {
    let mut url = Url::parse(url).expect("a URL");
    let mut headers = HeaderMap::new();
    credentials
        .apply(&Method::GET, &mut url, &mut headers, b"")
        .expect("they are valid");
    (url, headers)
}

#[test]
fn credentials_go_into_a_header_or_the_query() {
    let secret = SecretString::from("open sesame");
    let basic = Credentials::Basic {
        user: "Aladdin".into(),
        password: secret.clone(),
    };
    // The example of RFC 7617.
    let (_, headers) = applied(&basic, "https://api.example/");
    assert_eq!(headers[AUTHORIZATION], "Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==");
    assert!(headers[AUTHORIZATION].is_sensitive());
    for (prefix, expected) in [("Bearer", "Bearer open sesame"), ("", "open sesame")] {
        let (_, headers) = applied(&Credentials::token(prefix, &secret), "https://api.example/");
        assert_eq!(headers[AUTHORIZATION], expected);
    }
    let query = Credentials::Query {
        name: "key".into(),
        value: secret,
    };
    for (url, expected) in [
        ("https://api.example/", "key=open%20sesame"),
        ("https://api.example/?a=%2B&b", "a=%2B&b&key=open%20sesame"),
        (
            "https://api.example/?key=1&a=2&%6bey=3",
            "a=2&key=open%20sesame",
        ),
    ] {
        let (url, headers) = applied(&query, url);
        assert_eq!(url.query(), Some(expected));
        assert!(headers.is_empty());
    }
}

#[test]
fn invalid_credentials_are_reported_without_the_secret() {
    let credentials = Credentials::token("Bearer", &SecretString::from("secret\nx: y"));
    let mut url = Url::parse("https://api.example/").expect("a URL");
    let error = credentials.apply(&Method::GET, &mut url, &mut HeaderMap::new(), b"");
    let error = error.expect_err("a line break is invalid");
    assert!(error.contains("authorization"), "{error}");
    assert!(!error.contains("secret"), "{error}");
}

#[test]
fn secrets_that_a_server_repeats_are_hidden_in_every_encoding() {
    let secret = SecretString::from("s3/cr+t &=%41");
    let header = Credentials::token("Bearer", &secret);
    let query = Credentials::Query {
        name: "key".into(),
        value: secret.clone(),
    };
    let basic = Credentials::Basic {
        user: "ada".into(),
        password: secret,
    };
    for (text, expected) in [
        ("no token s3/cr+t &=%41!", "no token ***!"),
        ("?k=s3%2Fcr%2Bt%20%26%3D%2541&a", "?k=***&a"),
        ("?k=s3/cr%2bt+%26%3d%2541", "?k=***"),
        (
            "?next=%3Fk%3Ds3%252Fcr%252Bt%2520%2526%253D%252541",
            "?next=%3Fk%3D***",
        ),
        (r#"{"k":"s3\/cr\u002Bt \u0026=%41"}"#, r#"{"k":"***"}"#),
        ("<p>s3&#x2F;cr&#43;t &amp;=%41</p>", "<p>***</p>"),
        ("s3/cr+t &=%41s3/cr+t &=%41", "******"),
    ] {
        for credentials in [&header, &query, &basic] {
            let hidden = credentials.hide(text.as_bytes()).expect("a secret");
            assert_eq!(String::from_utf8_lossy(&hidden), expected, "{text}");
        }
    }
    let sent = "Basic YWRhOnMzL2NyK3QgJj0lNDE=";
    assert_eq!(basic.hide(sent.as_bytes()), Some(b"Basic ***".to_vec()));
    for harmless in ["", "s3/cr+t &=%4", "%", "%4", "\\", "\\u00", "%+1%é"] {
        assert_eq!(header.hide(harmless.as_bytes()), None, "{harmless}");
    }
    let short = Credentials::token("", &SecretString::from("id"));
    assert_eq!(short.hide(b"id"), None);
    let cookie = Credentials::Header {
        name: "cookie".into(),
        value: "a=1; sid=0123456789".into(),
    };
    assert_eq!(cookie.hide(b"0123456789"), Some(b"***".to_vec()));
}

/// Would run for hours if the time grew with the product of both lengths.
#[test]
fn secret_that_almost_matches_everywhere_is_found() {
    let secret = "a".repeat(200_000) + "b";
    let credentials = Credentials::token("", &SecretString::from(secret));
    let text = "a".repeat(2_000_000) + "b!";
    let hidden = credentials.hide(text.as_bytes()).expect("a secret");
    assert!(hidden == ("a".repeat(1_800_000) + "***!").as_bytes());
}

#[test]
fn cookies_that_overlap_are_both_hidden() {
    let cookies = Credentials::Header {
        name: "cookie".into(),
        value: "a=0123456789; b=6789abcdef".into(),
    };
    assert_eq!(cookies.hide(b"<0123456789abcdef>"), Some(b"<***>".to_vec()));
}

#[test]
fn key_of_the_query_is_hidden_in_headers_beyond_ascii() {
    let credentials = Credentials::Query {
        name: "key".into(),
        value: "sesame".into(),
    };
    for (sent, kept) in [
        ("/köln?key=sesame".as_bytes(), "/köln?key=***"),
        (b"/k\xf6ln?key=sesame", "/k\u{fffd}ln?key=***"),
    ] {
        let mut headers = HeaderMap::new();
        headers.insert("link", HeaderValue::from_bytes(sent).expect("a header"));
        credentials.hide_in(&mut headers);
        assert_eq!(headers["link"].as_bytes(), kept.as_bytes());
    }
}

#[test]
fn key_of_the_query_is_hidden_in_headers_however_it_is_encoded() {
    let credentials = Credentials::Query {
        name: "key".into(),
        value: "open+sesame/7".into(),
    };
    for (sent, kept) in [
        ("open+sesame/7", "***"),
        ("</a?key=open%2bsesame/7&page=2>", "</a?key=***&page=2>"),
        (
            "</go?to=%2Fa%3Fkey%3Dopen%2Bsesame%2F7>",
            "</go?to=%2Fa%3Fkey%3D***>",
        ),
    ] {
        let mut headers = HeaderMap::new();
        headers.insert("link", HeaderValue::from_static(sent));
        credentials.hide_in(&mut headers);
        assert_eq!(headers["link"], kept);
    }
}

#[test]
fn secret_is_hidden_when_it_is_encoded_for_a_url_in_utf_16() {
    let text = "?key=open%2Bsesame%3D&a"
        .encode_utf16()
        .flat_map(u16::to_le_bytes);
    let found = hidden(&text.collect::<Vec<_>>(), &["open+sesame=".to_owned()]);
    assert_eq!(found.as_deref(), Some(&b"?key=***&a"[..]));
}
