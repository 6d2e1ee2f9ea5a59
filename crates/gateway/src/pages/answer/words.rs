//! The texts of the pages for answers, in English and German.

use axum::http::{HeaderMap, header::ACCEPT_LANGUAGE};

/// The texts in one language.
pub(super) struct Words {
    pub language: &'static str,
    pub decimal_mark: &'static str,
    pub number: &'static str,
    pub yes: &'static str,
    pub no: &'static str,
    pub optional: &'static str,
    pub send: &'static str,
    pub until: &'static str,
    pub check_field: &'static str,
    pub thanks: &'static str,
    pub answered: &'static str,
    pub too_late: &'static str,
    pub answered_by: &'static str,
    pub answered_at: &'static str,
    pub somebody: &'static str,
    pub for_systems: &'static str,
    pub log_in: &'static str,
    pub needs_login: &'static str,
    pub not_allowed: &'static str,
    pub needs_role: &'static str,
    pub closed: &'static str,
    pub waits_no_more: &'static str,
    pub failed: &'static str,
    pub wrong_address: &'static str,
    pub try_again: &'static str,
}

static ENGLISH: Words = Words {
    language: "en",
    decimal_mark: ".",
    number: " (a number, such as 1500.50)",
    yes: "Yes",
    no: "No",
    optional: " (optional)",
    send: "Send the answer",
    until: "Open until",
    check_field: "Please check this field:",
    thanks: "Thank you. Your answer has arrived.",
    answered: "This request has been answered.",
    too_late: "Your answer does not count, because another one came first.",
    answered_by: "Answered by",
    answered_at: "Answered at",
    somebody: "somebody with the link",
    for_systems: "This address waits for another system, which sends its answer as JSON with POST.",
    log_in: "Log in",
    needs_login: "Only certain people may answer this request.",
    not_allowed: "You cannot answer this request",
    needs_role: "Your login does not have the role that it needs. Ask the sender of the link who may answer.",
    closed: "This request is closed",
    waits_no_more: "Its time is over, or it was withdrawn.",
    failed: "This did not work",
    wrong_address: "The address is incomplete or wrong. Copy the whole link.",
    try_again: "Please load the page again in a moment. If you have sent an answer, it is safe to send it again.",
};

static GERMAN: Words = Words {
    language: "de",
    decimal_mark: ",",
    number: " (eine Zahl, etwa 1500,50)",
    yes: "Ja",
    no: "Nein",
    optional: " (optional)",
    send: "Antwort senden",
    until: "Offen bis",
    check_field: "Bitte prüfen Sie dieses Feld:",
    thanks: "Vielen Dank. Ihre Antwort ist angekommen.",
    answered: "Diese Anfrage wurde bereits beantwortet.",
    too_late: "Ihre Antwort zählt nicht, weil eine andere früher ankam.",
    answered_by: "Beantwortet von",
    answered_at: "Beantwortet am",
    somebody: "jemandem mit dem Link",
    for_systems: "Diese Adresse wartet auf ein anderes System, das seine Antwort als JSON mit POST sendet.",
    log_in: "Anmelden",
    needs_login: "Nur bestimmte Personen dürfen diese Anfrage beantworten.",
    not_allowed: "Sie können diese Anfrage nicht beantworten",
    needs_role: "Ihrer Anmeldung fehlt die nötige Rolle. Fragen Sie den Absender des Links, wer antworten darf.",
    closed: "Diese Anfrage ist geschlossen",
    waits_no_more: "Ihre Frist ist abgelaufen, oder sie wurde zurückgezogen.",
    failed: "Das hat nicht geklappt",
    wrong_address: "Die Adresse ist unvollständig oder falsch. Kopieren Sie den ganzen Link.",
    try_again: "Bitte laden Sie die Seite gleich noch einmal. Eine gesendete Antwort können Sie gefahrlos erneut senden.",
};

impl Words {
    /// Returns the language that the browser prefers. English if it names neither.
    pub fn of(headers: &HeaderMap) -> &'static Self {
        let wanted = headers.get(ACCEPT_LANGUAGE);
        let wanted = wanted.and_then(|wanted| wanted.to_str().ok());
        let mut best = (&ENGLISH, 0.0);
        for entry in wanted.unwrap_or_default().split(',') {
            let (tag, weight) = entry.split_once(';').unwrap_or((entry, "q=1"));
            let weight = weight.trim().strip_prefix("q=");
            let weight: f32 = weight.and_then(|text| text.parse().ok()).unwrap_or(0.0);
            let language = tag.trim().split('-').next().unwrap_or_default();
            for words in [&ENGLISH, &GERMAN] {
                if words.language.eq_ignore_ascii_case(language) && weight > best.1 {
                    best = (words, weight);
                }
            }
        }
        best.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn language_with_the_highest_weight_wins() {
        for (wanted, expected) in [
            ("de-AT,de;q=0.9,en;q=0.8", "de"),
            ("en-GB, de", "en"),
            ("fr, en;q=0.2, DE; q=0.5", "de"),
            ("de;q=0, dev, *", "en"),
        ] {
            let wanted = wanted.parse().expect("a header");
            let headers = HeaderMap::from_iter([(ACCEPT_LANGUAGE, wanted)]);
            assert_eq!(Words::of(&headers).language, expected);
        }
    }
}
