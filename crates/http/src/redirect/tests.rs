use bytes::Bytes;
use http::HeaderValue;

use super::*;
use crate::{Body, request::tests::request};

fn followed(request: &Request, status: u16, location: &str) -> bool {
    let value = HeaderValue::from_str(location).expect("a value");
    let headers = HeaderMap::from_iter([(LOCATION, value)]);
    next(request, &request.url, status, &headers).is_some()
}

#[test]
fn redirect_is_followed_only_where_it_can_do_no_harm() {
    let get = request(Method::GET);
    let put = request(Method::PUT);
    let search = Request {
        body: Some(Body {
            content_type: "application/json".into(),
            bytes: Bytes::from_static(b"{}"),
        }),
        ..request(Method::GET)
    };
    for (location, get_leaves, others_leave) in [
        ("/elsewhere", true, true),
        ("https://api.example:443/", true, true),
        ("https://api.example:8443/", true, false),
        ("https://other.example/", true, false),
        // Never from https to http.
        ("http://api.example/", false, false),
        ("http://other.example/", false, false),
        ("ftp://api.example/", false, false),
        ("https://user:password@api.example/", false, false),
        ("https://[/", false, false),
    ] {
        assert_eq!(followed(&get, 307, location), get_leaves, "{location}");
        assert_eq!(followed(&put, 307, location), others_leave, "{location}");
        assert_eq!(followed(&search, 307, location), others_leave, "{location}");
    }
    for (status, get_follows, put_follows) in [
        (200, false, false),
        (201, false, false),
        (300, false, false),
        (301, true, false),
        (302, true, false),
        (303, true, false),
        (304, false, false),
        (307, true, true),
        (308, true, true),
    ] {
        assert_eq!(followed(&get, status, "/"), get_follows, "{status}");
        assert_eq!(followed(&put, status, "/"), put_follows, "{status}");
    }
    assert_eq!(next(&get, &get.url, 302, &HeaderMap::new()), None);
}

#[test]
fn post_leads_to_its_answer_unless_the_server_has_only_corrected_the_url() {
    let post = request(Method::POST);
    for (status, location, expected) in [
        (302, "/answers/7", true),
        (303, "/answers/7", true),
        (302, "https://other.example/answers/7", true),
        (303, "/orders/", true),
        // Nothing has happened yet.
        (301, "/answers/7", false),
        (302, "/orders/", false),
        (302, "https://www.api.example/orders", false),
        // Never from https to http.
        (303, "http://api.example/answers/7", false),
    ] {
        assert_eq!(followed(&post, status, location), expected, "{location}");
    }
}

#[test]
fn login_page_is_recognized_unless_it_shows_other_pages_too() {
    for (login, target, expected) in [
        ("/login", "/Login;jsessionid=1?next=a", true),
        ("/login", "/logins", false),
        ("/index.php", "/index.php?page=report", false),
        ("/", "/", false),
    ] {
        let url = |path| Url::parse(&format!("https://a.example{path}")).expect("a URL");
        assert_eq!(
            is_login_page(&url(login), &url(target)),
            expected,
            "{target}"
        );
    }
}
