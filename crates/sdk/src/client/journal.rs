//! Reads the journal.

use prost::Message as _;
use tidemill_proto::v1::{
    JournalEntry, JournalRecord, ReadJournalRequest, ReadJournalResponse,
    journal_service_client::JournalServiceClient,
};

use super::{Client, stream::Resuming};
use crate::{
    error::{ClientError, ErrorKind},
    limits::ANSWER_BYTES_MAX,
};

impl Client {
    /// Reads the journal of one partition. If a node is lost, the reader continues on another one after the last record
    /// that it returned.
    #[must_use]
    pub fn read_journal(&self, request: ReadJournalRequest) -> JournalReader {
        let left = (request.limit > 0).then_some(request.limit);
        JournalReader {
            client: self.clone(),
            request,
            left,
            stream: Resuming::new(),
        }
    }
}

/// Reads the records of one partition's journal in order.
#[derive(Debug)]
pub struct JournalReader {
    client: Client,
    /// The request for the records that are still to come.
    request: ReadJournalRequest,
    left: Option<u64>,
    stream: Resuming<ReadJournalResponse>,
}

impl JournalReader {
    /// Returns the next records, or `None` at the end.
    ///
    /// # Errors
    /// [`ClientError`]; [`ErrorKind::Broken`] if a record cannot be decoded.
    pub async fn next(&mut self) -> Result<Option<Vec<JournalEntry>>, ClientError> {
        loop {
            if self.left == Some(0) {
                return Ok(None);
            }
            let request = self.request.clone();
            let answer = self
                .stream
                .next(&self.client, "ReadJournal", |channel| {
                    let request = request.clone();
                    let mut service = JournalServiceClient::new(channel)
                        .max_decoding_message_size(ANSWER_BYTES_MAX);
                    async move { service.read_journal(request).await }
                })
                .await?;
            let Some(answer) = answer else {
                return Ok(None);
            };
            let Some(last) = answer.entries.last() else {
                continue;
            };
            let record =
                JournalRecord::decode(last.record.clone()).map_err(|error| ClientError {
                    kind: ErrorKind::Broken,
                    code: "DATA_LOSS".to_owned(),
                    message: format!(
                        "a journal record after sequence number {} cannot be read: {error}",
                        self.request.from_seq
                    ),
                    request_id: String::new(),
                    endpoint: self.client.endpoint(),
                })?;
            let count = answer.entries.len() as u64;
            self.request.from_seq = next_seq(self.request.from_seq, &answer, record.seq);
            if let Some(left) = &mut self.left {
                *left = left.saturating_sub(count);
                self.request.limit = *left;
            }
            return Ok(Some(answer.entries));
        }
    }
}

/// Returns the sequence number at which a reader continues. `last_seq` is that of the last entry, or 0 if its record belongs
/// to another tenant and is empty.
fn next_seq(from_seq: u64, answer: &ReadJournalResponse, last_seq: u64) -> u64 {
    match (answer.next_seq, last_seq) {
        // An older node does not say it. Only a reader without a filter gets empty records, and it gets all of them. The
        // result is too low if the reader began at 0 or 1 and the node has removed records.
        (0, 0) => from_seq.max(1).saturating_add(answer.entries.len() as u64),
        (0, last_seq) => last_seq.saturating_add(1),
        (next_seq, _) => next_seq,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_continues_after_hidden_records_of_a_journal_without_its_beginning() {
        let mut answer = ReadJournalResponse {
            entries: vec![JournalEntry::default(); 3],
            next_seq: 104,
        };
        assert_eq!(next_seq(0, &answer, 0), 104);
        assert_eq!(next_seq(1, &answer, 0), 104);
        // The answer of an older node.
        answer.next_seq = 0;
        assert_eq!(next_seq(101, &answer, 0), 104);
        assert_eq!(next_seq(1, &answer, 103), 104);
    }
}
