//! Servers that break the protocol or stop at a chosen point.

use std::sync::Arc;

use tidemill_types::limits::MAIL_QUOTE_CHARS_MAX;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
    time,
};

use super::*;

/// The answers up to the beginning of the mail: to the socket, `EHLO`, `MAIL`, `RCPT` and `DATA`.
const ANSWERS: [&str; 5] = ["220 hi", "250 hi", "250 ok", "250 ok", "354 go"];

type Socket = BufReader<TcpStream>;

async fn listen() -> (TcpListener, Endpoint) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = plain(&format!("smtp://{}", listener.local_addr().unwrap())).await;
    (listener, endpoint)
}

fn spawn(call: Call) -> JoinHandle<Result<Reply, Fault>> {
    tokio::spawn(async move { run(&call).await })
}

/// Accepts a socket. Sends each answer, and then reads the next command, or the whole mail after 354.
async fn play(listener: &TcpListener, answers: &[&str]) -> Socket {
    let mut socket = BufReader::new(listener.accept().await.unwrap().0);
    for (index, answer) in answers.iter().enumerate() {
        socket
            .write_all(format!("{answer}\r\n").as_bytes())
            .await
            .unwrap();
        let is_mail = index == 4 && answer.starts_with("354");
        let mut line = Vec::new();
        while socket.read_until(b'\n', &mut line).await.unwrap_or(0) > 0
            && is_mail
            && line != b".\r\n"
        {
            line.clear();
        }
    }
    socket
}

/// Returns the result with a server that closes the socket after these answers.
async fn result_of(answers: &[&str], change: impl FnOnce(&mut Endpoint)) -> Result<Reply, Fault> {
    let (listener, mut endpoint) = listen().await;
    change(&mut endpoint);
    let step = spawn(call(&endpoint, json!({})));
    play(&listener, answers).await;
    step.await.unwrap()
}

/// Lets the clock jump to the step's next timeout.
async fn after_silence(step: JoinHandle<Result<Reply, Fault>>) -> Result<Reply, Fault> {
    time::pause();
    let result = step.await.unwrap();
    time::resume();
    result
}

#[tokio::test]
async fn lost_or_silent_server_means_retry_before_the_final_dot_and_unknown_after_it() {
    for count in 0..=ANSWERS.len() {
        let (verdict, code) = match count {
            5 => (Verdict::Unknown, "OUTCOME_UNKNOWN"),
            _ => (Verdict::Retry, "MAIL_NO_ANSWER"),
        };
        fails(
            result_of(&ANSWERS[..count], |_| {}).await,
            verdict,
            code,
            "closed",
        );
        let (listener, endpoint) = listen().await;
        let call = call(&endpoint, json!({}));
        let step = spawn(call.clone());
        let _socket = play(&listener, &ANSWERS[..count]).await;
        // Without a command, the server cannot know that the client has noticed its socket.
        if count > 0 {
            fails(after_silence(step).await, verdict, code, "in time");
            let can_roll_back = call.can_roll_back.load(std::sync::atomic::Ordering::SeqCst);
            assert_eq!(can_roll_back, verdict == Verdict::Retry);
        }
    }
}

#[tokio::test]
async fn server_that_stops_reading_in_the_middle_of_the_mail_means_retry() {
    let (listener, endpoint) = listen().await;
    let mut call = call(&endpoint, json!({"attachments": "large"}));
    call.attachments
        .insert("large".to_owned(), vec![0; 12 << 20].into());
    let step = spawn(call);
    let mut socket = play(&listener, &ANSWERS[..4]).await;
    socket.write_all(b"354 go\r\n").await.unwrap();
    socket.fill_buf().await.unwrap();
    fails(
        after_silence(step).await,
        Verdict::Retry,
        "MAIL_NO_ANSWER",
        "in time",
    );
}

#[tokio::test]
async fn status_decides_at_every_point() {
    for count in 0..=ANSWERS.len() {
        let code = if count == 3 {
            "MAIL_RECIPIENT_REJECTED"
        } else {
            "MAIL_REJECTED"
        };
        let odd = match count {
            5 => (Verdict::Unknown, "OUTCOME_UNKNOWN"),
            _ => (Verdict::Retry, "MAIL_ANSWER_INVALID"),
        };
        for (answer, (verdict, code), part) in [
            ("451-not\r\n451 now", (Verdict::Retry, code), "451 not now"),
            ("554 never", (Verdict::Failed, code), "554 never"),
            ("399 odd", odd, "does not fit"),
            ("25ö", odd, "not SMTP"),
        ] {
            let answers = [&ANSWERS[..count], &[answer]].concat();
            fails(result_of(&answers, |_| {}).await, verdict, code, part);
        }
    }
}

#[tokio::test]
async fn accepted_mail_is_a_success_whatever_happens_to_quit() {
    let answers = [&ANSWERS[..], &["250-fine\r\n250 queued"]].concat();
    assert_eq!(
        result_of(&answers, |_| {}).await.unwrap().body["answer"],
        "250 queued"
    );
    result_of(&[&answers[..], &["554 no"]].concat(), |_| {})
        .await
        .unwrap();
    let (listener, endpoint) = listen().await;
    let step = spawn(call(&endpoint, json!({})));
    let _socket = play(&listener, &answers).await;
    after_silence(step).await.unwrap();
}

#[tokio::test]
async fn endless_answers_are_cut_off() {
    for piece in ["220 ", "220-more\r\n"] {
        let (listener, endpoint) = listen().await;
        let step = spawn(call(&endpoint, json!({})));
        let mut socket = play(&listener, &[]).await;
        while socket
            .write_all(piece.repeat(1000).as_bytes())
            .await
            .is_ok()
        {}
        fails(
            step.await.unwrap(),
            Verdict::Retry,
            "MAIL_ANSWER_INVALID",
            "more than 16384 bytes",
        );
    }
}

#[tokio::test]
async fn answers_that_are_injected_before_tls_end_the_session() {
    let answers = ["220 hi", "250-hi\r\n250 STARTTLS", "220 go\r\n250 injected"];
    let result = result_of(&answers, |endpoint| endpoint.is_plain = false).await;
    fails(
        result,
        Verdict::Retry,
        "MAIL_ANSWER_INVALID",
        "before TLS began",
    );
}

#[tokio::test]
async fn login_is_neither_skipped_nor_endless() {
    let log_in = |endpoint: &mut Endpoint| endpoint.login = password("hunter2");
    fails(
        result_of(&ANSWERS[..2], log_in).await,
        Verdict::Failed,
        "LOGIN_REFUSED",
        "offers no login",
    );
    let answers = ["220 hi", "250-hi\r\n250 AUTH=PLAIN", "334 more", "334 more"];
    fails(
        result_of(&answers, log_in).await,
        Verdict::Retry,
        "MAIL_ANSWER_INVALID",
        "334 more",
    );
}

#[tokio::test]
async fn answers_are_quoted_in_part_and_without_secrets() {
    let echo = format!(
        "535 hunter2 AHRpZGVtaWxsAGh1bnRlcjI=\x1b{}",
        "ö".repeat(2000)
    );
    let answers = ["220 hi", "250-hi\r\n250 auth plain", &echo];
    let result = result_of(&answers, |endpoint| endpoint.login = password("hunter2")).await;
    let fault = fails(result, Verdict::Failed, "LOGIN_REFUSED", "535 *** *** ö");
    assert_eq!(
        fault.details["answer"].as_str().unwrap().chars().count(),
        MAIL_QUOTE_CHARS_MAX
    );
}

#[tokio::test]
async fn repeated_address_does_not_confirm_a_guessed_password() {
    let echo = "550 <hunter2@example.com> is unknown";
    let answers = ["220 hi", "250-hi\r\n250 auth plain", "235 ok", echo];
    let result = result_of(&answers, |endpoint| endpoint.login = password("hunter2")).await;
    fails(result, Verdict::Failed, "MAIL_REJECTED", echo);
}

#[tokio::test]
async fn connection_is_busy_while_its_sockets_are_in_use() {
    let (listener, endpoint) = listen().await;
    let mail = Arc::new(Mail::default());
    let spawn = |endpoint: &Endpoint| {
        let (mail, call) = (Arc::clone(&mail), call(endpoint, json!({})));
        tokio::spawn(async move { mail.run(&call).await })
    };
    let answers = [&ANSWERS[..], &["250 queued"]].concat();
    let first = spawn(&endpoint);
    let _socket = play(&listener, &ANSWERS[..1]).await;
    assert_eq!(after_silence(spawn(&endpoint)).await, Err(Fault::busy()));

    let other = spawn(&Endpoint {
        id: "t/other".to_owned(),
        ..endpoint.clone()
    });
    play(&listener, &answers).await;
    other.await.unwrap().unwrap();

    first.abort();
    let next = spawn(&endpoint);
    play(&listener, &answers).await;
    next.await.unwrap().unwrap();
}
