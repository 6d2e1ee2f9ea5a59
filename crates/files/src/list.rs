//! The function `list`. Each page lists the folder again, so it needs nothing but the last name of the page before.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use serde::Deserialize;
use serde_json::{Value, json};
use tidemill_connector::{Call, Fault, Reply};
use tidemill_types::{
    duration::FlowDuration,
    limits::{CONNECTOR_PAGE_ITEMS_MAX, NEW_ITEMS_MAX},
};
use tokio::time::Instant;

use crate::{
    blocking, faults,
    path::{self, FilePath, TEMPORARY},
    place::{self, Place},
    pool::Pool,
    store::{State, Store},
};

const STILL_DEFAULT: FlowDuration = FlowDuration::from_ms(30_000);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    #[serde(default)]
    path: String,
    // With a null, each execution would return everything again.
    #[serde(default, deserialize_with = "crate::present")]
    new: Option<New>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct New {
    from: Origin,
    still: Option<String>,
}

#[derive(Clone, Copy, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase")]
enum Origin {
    Start,
    Now,
}

pub async fn list(pool: &Pool, call: &Call) -> Result<Reply, Fault> {
    let begun = Instant::now();
    let Fields { path, new } = call.fields()?;
    let pattern = FilePath::pattern(&path)?;
    let still = new.as_ref().and_then(|new| new.still.as_deref());
    let still = still.map(str::parse::<FlowDuration>).transpose();
    let still = still.map_err(|error| Fault::field("new.still", error))?;

    let lease = pool.lease(call.endpoint()?).await?;
    // Buckets show only whole files.
    let still = still.unwrap_or(match lease.store {
        Store::Bucket(_) => FlowDuration::from_ms(0),
        Store::Folder(_) | Store::Sftp(_) => STILL_DEFAULT,
    });
    let wanted = pattern.name().to_owned();
    // A share that is not mounted looks like a folder without any file, here or on the SFTP server.
    let may_be_unmounted = Arc::new(AtomicBool::new(!matches!(lease.store, Store::Bucket(_))));
    let is_empty = Arc::clone(&may_be_unmounted);
    let is_wanted = move |name: &str| {
        is_empty.store(false, Relaxed);
        !name.starts_with(TEMPORARY) && path::matches(&wanted, name)
    };
    let files = lease.store.list(pattern.folder(), is_wanted).await;
    let files = lease.end(files)?;
    let took_ms = u64::try_from(begun.elapsed().as_millis() + 1).unwrap_or_default();

    let has_place = call
        .place
        .as_ref()
        .is_some_and(|place| Place::from_json(place).is_ok());
    if has_place && may_be_unmounted.load(Relaxed) {
        return Ok(json!([]).into());
    }
    let call = call.clone();
    blocking(move || match new {
        Some(new) => new_files(&call, &pattern, &files, new.from, still, took_ms),
        None => {
            let mut page = Page::new(&call, usize::MAX);
            for (name, state) in &files {
                page.offer(&pattern.sibling(name), state)?;
            }
            Ok(page.reply())
        }
    })
    .await
}

fn new_files(
    call: &Call,
    pattern: &FilePath,
    files: &BTreeMap<String, State>,
    from: Origin,
    still: FlowDuration,
    took_ms: u64,
) -> Result<Reply, Fault> {
    let (before, skips_all) = match &call.place {
        None => (Place::default(), from == Origin::Now),
        Some(place) => match Origin::deserialize(place) {
            Ok(origin) => (Place::default(), origin == Origin::Now),
            Err(_) => (Place::from_json(place)?, false),
        },
    };
    let now = u64::try_from(call.now.as_millis()).unwrap_or_default();
    // A slow server may have read the folder at any time of the call. So stillness counts from the end of one call to the
    // beginning of another.
    let end = now + took_ms;
    let mut page = Page::new(call, NEW_ITEMS_MAX);
    // The new place is built from the listing, so it forgets the files that are gone.
    let listed = format!("{}\0{}", call.endpoint()?.url, &**pattern);
    let mut after = Place {
        pattern: Some(place::mark_of(&listed)),
        ..Place::default()
    };
    for (name, state) in files {
        let path = pattern.sibling(name);
        let mark = place::mark(&path, state);
        // A time in the future comes from a wrong clock. The file would wait until then.
        let since = before
            .waiting
            .get(&mark)
            .map_or(end, |since| end.min(*since));
        let is_still = now.saturating_sub(since) >= still.ms;
        let is_known = before.returned.contains(&mark) || before.earlier.contains(&mark);
        if skips_all || is_known || (is_still && page.offer(&path, state)?) {
            after.returned.insert(mark);
        } else {
            after.waiting.insert(mark, since);
        }
    }
    after.keep_earlier(&before);
    let place = Some(after.to_json()).filter(|place| Some(place) != call.place.as_ref());
    Ok(Reply {
        place,
        ..page.reply()
    })
}

/// Takes files in the order of their names until it is full.
struct Page {
    /// The last name that this page or an earlier one has taken.
    after: String,
    /// The number of files on earlier pages.
    before: usize,
    total_max: usize,
    bytes_left: usize,
    items: Vec<Value>,
    is_full: bool,
}

impl Page {
    fn new(call: &Call, total_max: usize) -> Self {
        let page = call.page.as_ref().unwrap_or(&Value::Null);
        Self {
            after: page["after"].as_str().unwrap_or_default().to_owned(),
            before: page["count"].as_u64().unwrap_or_default() as usize,
            total_max,
            bytes_left: call.bytes_max.saturating_sub("[]".len()),
            items: Vec::new(),
            is_full: false,
        }
    }

    fn total(&self) -> usize {
        self.before.saturating_add(self.items.len())
    }

    /// Returns true if the page takes the file.
    fn offer(&mut self, path: &FilePath, state: &State) -> Result<bool, Fault> {
        if self.is_full || path.name() <= self.after.as_str() || self.total() >= self.total_max {
            return Ok(false);
        }
        let item = state.describe(path);
        let bytes = item.to_string().len() + ",".len();
        self.is_full = bytes > self.bytes_left || self.items.len() == CONNECTOR_PAGE_ITEMS_MAX;
        if !self.is_full {
            self.bytes_left -= bytes;
            self.items.push(item);
            path.name().clone_into(&mut self.after);
        } else if self.items.is_empty() {
            return Err(faults::too_large(
                "the message has no room for the name of one file".into(),
            ));
        }
        Ok(!self.is_full)
    }

    fn reply(self) -> Reply {
        Reply {
            next: self
                .is_full
                .then(|| json!({"after": self.after, "count": self.total()})),
            ..Value::Array(self.items).into()
        }
    }
}
