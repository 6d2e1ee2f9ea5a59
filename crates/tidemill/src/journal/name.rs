//! Compares the name of a file in an archive with its content. People find records by the folder and the day in the name.

use tidemill_backup::Archive;

use super::{file::Verdict, restore::day};

/// Returns the name that the nodes give a file with this content, with the folder of its partition.
///
/// # Errors
/// Fails if the nodes write no file with this content.
pub fn expected(verdict: &Verdict) -> Result<String, String> {
    let mut chains = verdict.chains.iter();
    let (Some((partition, chain)), None) = (chains.next(), chains.next()) else {
        return Err(
            "a file of an archive has the records of one partition. Name an export as a file"
                .to_owned(),
        );
    };
    let days = chain.times().map(|(first, last)| (day(first), day(last)));
    let Some((date, _)) = days.filter(|(first, last)| first == last) else {
        return Err(
            "a file of an archive has the records of one day. Name an export as a file".to_owned(),
        );
    };
    let records = (chain.start().0 + 1, chain.seq());
    Ok(Archive::name(*partition, records, &date, chain.hash()))
}

/// Checks a file that was found in an archive. `name` is its path below the folder `journal`.
///
/// # Errors
/// Fails if the documented search would miss the records of the file, or show them for another day or partition.
pub fn check_found(name: &str, verdict: &Verdict) -> Result<(), String> {
    let expected = expected(verdict)?;
    if name != expected {
        return Err(format!(
            "the name or folder does not agree with the content, which belongs in journal/{expected}"
        ));
    }
    if !verdict.is_compressed {
        return Err("the file is not compressed with gzip, so `zcat` skips it".to_owned());
    }
    Ok(())
}

/// Returns whether the last part of a path begins with the number of a record, as in an archive.
pub fn is_numbered(path: &str) -> bool {
    let file = path.rsplit(['/', '\\']).next().unwrap_or_default();
    file.bytes().take_while(u8::is_ascii_digit).count() == 12
}

/// Checks a file that the user has named. It may be an export, or a copy that was unpacked or taken out of its folder.
///
/// # Errors
/// Fails if the file has a name like those in an archive, but other content.
pub fn check_named(path: &str, verdict: &Verdict) -> Result<(), String> {
    if !is_numbered(path) {
        return Ok(());
    }
    let expected = expected(verdict)?;
    let mut parts = path.rsplit(['/', '\\']);
    let file = parts.next().unwrap_or_default();
    let folder = parts.next().filter(|part| part.parse::<u32>().is_ok());
    let (partition, _) = expected.split_once('/').unwrap_or_default();
    let name = format!("{}/{file}", folder.unwrap_or(partition));
    if !verdict.is_compressed && expected.strip_suffix(".gz") == Some(name.as_str()) {
        return Ok(());
    }
    check_found(&name, verdict)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::chain::{Chain, sample};

    #[test]
    fn name_must_agree_with_partition_numbers_day_and_hash() {
        let mut chain = Chain::new(1);
        for (record, hash) in sample(1, 3) {
            chain.append(&record, &hash).expect("valid");
        }
        let hash = data_encoding::HEXLOWER.encode(&chain.hash()[..8]);
        let mut verdict = Verdict {
            chains: [(1, chain)].into(),
            is_compressed: true,
            ..Verdict::default()
        };
        let name = format!("1/000000000001-000000000003-2026-11-21-{hash}.jsonl.gz");
        assert_eq!(check_found(&name, &verdict), Ok(()));
        assert_eq!(
            check_named(&format!("copy/{}", &name[2..]), &verdict),
            Ok(())
        );
        for (sound, wrong) in [
            ("1/", "2/"),
            ("3-", "4-"),
            ("11-21", "11-22"),
            (hash.as_str(), "0000000000000000"),
            (".gz", ""),
        ] {
            let name = name.replacen(sound, wrong, 1);
            assert!(check_found(&name, &verdict).is_err(), "{name}");
            assert!(check_named(&name, &verdict).is_err(), "{name}");
        }
        assert!(check_found(&format!("old/{name}"), &verdict).is_err());
        verdict.is_compressed = false;
        assert!(check_found(&name, &verdict).is_err());
        assert_eq!(check_named(name.trim_end_matches(".gz"), &verdict), Ok(()));
    }
}
