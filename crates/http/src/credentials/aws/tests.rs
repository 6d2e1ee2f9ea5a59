use super::*;

fn keys(service: &str) -> AwsKeys {
    AwsKeys {
        access_key_id: "AKIDEXAMPLE".into(),
        secret_access_key: SecretString::from("wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY"),
        session_token: None,
        region: "us-east-1".into(),
        service: service.into(),
        clock: || TIME,
    }
}

/// 30 August 2015, 12:36.
const TIME: Timestamp = Timestamp::from_millis(1_440_938_160_000);

#[test]
fn signature_equals_the_example_of_aws() {
    let url = "https://iam.amazonaws.com/?Version=2010-05-08&Action=ListUsers";
    let mut url = Url::parse(url).expect("a URL");
    let mut headers = HeaderMap::new();
    let content_type = "application/x-www-form-urlencoded; charset=utf-8";
    set_header(&mut headers, "Content-Type", content_type).expect("a header");
    sign(&keys("iam"), &Method::GET, &mut url, &mut headers, b"").expect("signed");
    assert_eq!(headers["x-amz-date"], "20150830T123600Z");
    assert_eq!(
        headers[AUTHORIZATION],
        "AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20150830/us-east-1/iam/aws4_request, \
         SignedHeaders=content-type;host;x-amz-date, \
         Signature=5d672d79c15b13162d9279b0855cfba6789a8edb4c82c400e06b5924a6f2b5d7"
    );
}

#[test]
fn signed_request_is_strictly_encoded() {
    let url = "https://bucket.example/a+b/%20(1)?b=x+y&a=*&a=%2A1";
    let mut url = Url::parse(url).expect("a URL");
    let mut headers = HeaderMap::new();
    let mut keys = keys("s3");
    keys.session_token = Some(SecretString::from("session"));
    sign(&keys, &Method::PUT, &mut url, &mut headers, b"body").expect("signed");
    assert_eq!(
        url.as_str(),
        "https://bucket.example/a%2Bb/%20%281%29?a=%2A&a=%2A1&b=x%20y"
    );
    assert_eq!(headers["x-amz-security-token"], "session");
    assert!(headers["x-amz-security-token"].is_sensitive());
    assert_eq!(
        headers["x-amz-content-sha256"],
        "230d8358dc8e8890b4c58deeb62912ee2f20357ae92a5cc861b98e68fe31acb5"
    );
}
