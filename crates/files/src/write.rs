//! The functions that change a store: `write`, `copy`, `move` and `delete`.

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use tidemill_connector::{Call, Fault, Reply, Verdict};
use tidemill_types::limits::FILE_PART_BYTES_MAX;

use crate::{
    faults,
    path::{FilePath, temporary_prefix},
    pool::Pool,
    store::{Content, State, Store, Target},
};

/// A move needs its marker for a few requests. An older marker was left by a crash.
const MARKER_LIFE_MS: i64 = 10 * 60 * 1000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WriteFields {
    path: String,
    // A null must not count as a missing field: the step would write the attachment instead.
    #[serde(default, deserialize_with = "crate::present")]
    attachment: Option<String>,
    #[serde(default, deserialize_with = "crate::present")]
    text: Option<String>,
    #[serde(default, deserialize_with = "crate::present")]
    json: Option<Value>,
    #[serde(default, deserialize_with = "crate::or_default")]
    overwrite: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TransferFields {
    path: String,
    to: To,
    #[serde(default, rename = "ifUnchanged", deserialize_with = "crate::present")]
    version: Option<String>,
    #[serde(default, deserialize_with = "crate::or_default")]
    overwrite: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct To {
    path: String,
    // With a null, the file would go to another store than the flow means.
    #[serde(default, deserialize_with = "crate::present")]
    connection: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DeleteFields {
    path: String,
    #[serde(default, rename = "ifUnchanged", deserialize_with = "crate::present")]
    version: Option<String>,
}

pub async fn write(pool: &Pool, call: &Call) -> Result<Reply, Fault> {
    let fields: WriteFields = call.fields()?;
    let path = FilePath::parse("path", &fields.path)?;
    let content = Content::Bytes(match (fields.attachment, fields.text, fields.json) {
        (name, None, None) => attachment(call, name)?,
        (None, Some(text), None) => text.into(),
        (None, None, Some(json)) => json.to_string().into(),
        _ => {
            return Err(Fault::field(
                "fields",
                "may have only one of `attachment`, `text` and `json`",
            ));
        }
    });
    let target = Target {
        path: &path,
        overwrite: fields.overwrite,
        key: &call.key,
    };
    let lease = pool
        .lease_to_change(call.endpoint()?, call.is_idempotent)
        .await?;
    let result = save(call, &lease.store, &target, &content).await;
    Ok(reply(&path, content.size(), "written", lease.end(result)?))
}

/// Runs `copy` or `move`.
pub async fn transfer(pool: &Pool, call: &Call) -> Result<Reply, Fault> {
    let fields: TransferFields = call.fields()?;
    let path = FilePath::parse("path", &fields.path)?;
    let target = Target {
        path: &FilePath::parse("to.path", &fields.to.path)?,
        overwrite: fields.overwrite,
        key: &call.key,
    };
    let endpoint = call.endpoint()?;
    if fields.to.connection.is_some() && call.second.is_none() {
        return Err(Fault::field(
            "to.connection",
            "names no connection that this step can use",
        ));
    }
    // One connection gets one lease, because it may have only one socket.
    let second = call
        .second
        .as_ref()
        .filter(|second| second.id != endpoint.id);
    if second.is_none() && path == *target.path {
        return Err(same_file());
    }
    let lease = |endpoint| pool.lease_to_change(endpoint, call.is_idempotent);
    // With a fixed order, copies in opposite directions cannot each hold the socket that the other one waits for.
    let (from, to) = match second {
        None => (lease(endpoint).await?, None),
        Some(second) if endpoint.id < second.id => {
            (lease(endpoint).await?, Some(lease(second).await?))
        }
        Some(second) => {
            let to = lease(second).await?;
            (lease(endpoint).await?, Some(to))
        }
    };
    let store = &to.as_ref().unwrap_or(&from).store;
    let version = fields.version.as_deref();
    let result = if call.function == "move" {
        move_file(call, &from.store, &path, version, store, &target).await
    } else {
        copy_file(call, &from.store, &path, version, store, &target).await
    };
    from.end(match to {
        Some(to) => to.end(result),
        None => result,
    })
}

pub async fn delete(pool: &Pool, call: &Call) -> Result<Reply, Fault> {
    let DeleteFields { path, version } = call.fields()?;
    let path = FilePath::parse("path", &path)?;
    let lease = pool
        .lease_to_change(call.endpoint()?, call.is_idempotent)
        .await?;
    let result = match find_source(call, &lease.store, &path, version.as_deref()).await {
        Ok(Some(_)) => lease.store.delete(&path).await.map(|()| true),
        Ok(None) => Ok(false),
        Err(fault) => Err(fault),
    };
    Ok(json!({"path": &*path, "name": path.name(), "deleted": lease.end(result)?}).into())
}

/// Returns the file that `move` or `delete` removes. Fails if it has another version, or if it only seems to be missing
/// because its name or `baseUrl` is wrong.
async fn find_source(
    call: &Call,
    store: &Store,
    path: &FilePath,
    version: Option<&str>,
) -> Result<Option<State>, Fault> {
    if let Some(state) = store.state(path).await? {
        Fault::unless_version(version, path, &state.version())?;
        call.check_removal(path, state.size)?;
        return Ok(Some(state));
    }
    // Otherwise, `at_most_once` has just tested the base.
    if call.is_idempotent {
        crate::check_base(store.test().await, true)?;
    }
    // A name that is not UTF-8 is listed with this character, but cannot be found with it.
    if path.contains(char::REPLACEMENT_CHARACTER) {
        let name = path.name().to_owned();
        match store.list(path.folder(), move |one| one == name).await {
            Ok(listed) if !listed.is_empty() => return Err(faults::not_found(path)),
            Err(fault) if fault.code != faults::FOLDER_NOT_FOUND => return Err(fault),
            _ => {}
        }
    }
    Ok(None)
}

async fn copy_file(
    call: &Call,
    from: &Store,
    path: &FilePath,
    version: Option<&str>,
    to: &Store,
    target: &Target<'_>,
) -> Result<Reply, Fault> {
    let state = from
        .state(path)
        .await?
        .ok_or_else(|| faults::not_found(path))?;
    Fault::unless_version(version, path, &state.version())?;
    let is_written = save(call, to, target, &Content::File(from, path, &state)).await?;
    Ok(reply(target.path, state.size, "written", is_written))
}

async fn move_file(
    call: &Call,
    from: &Store,
    path: &FilePath,
    version: Option<&str>,
    to: &Store,
    target: &Target<'_>,
) -> Result<Reply, Fault> {
    let Some(state) = find_source(call, from, path, version).await? else {
        // An earlier attempt may have moved the file, and lost its connection before the answer.
        let moved = to
            .state(target.path)
            .await?
            .ok_or_else(|| faults::not_found(path))?;
        return Ok(reply(target.path, moved.size, "moved", false));
    };
    let moved = reply(target.path, state.size, "moved", true);
    let content = Content::File(from, path, &state);
    if !is_there(to, target, &content).await? {
        if std::ptr::eq(from, to) {
            // The comparison with an old target may have taken long.
            if version.is_some() && target.overwrite {
                find_source(call, from, path, version).await?;
            }
            if from.rename(path, target).await? {
                return Ok(moved);
            }
        }
        if put(call, to, target, &content).await? {
            return delete_source(from, path, &state).await.map(|()| moved);
        }
    }
    // This move relies on a target that it has not written. An empty file beside the target tells other moves so.
    // Each of two opposite moves writes its marker before it looks, so at least one sees the other, or misses its target.
    let marker = mark(call, to, target).await?;
    // Only a name that no other move uses can show whether two folders are one.
    let probe = target.path.temporary(target.path.name());
    let deleting = async {
        put_empty(to, &probe, target.overwrite, target).await?;
        if is_same_file(from, path, target.path, &probe).await? {
            return Err(same_file());
        }
        if is_marked(call, from, path).await? {
            return Err(faults::contested(path));
        }
        if to.state(target.path).await?.is_none() {
            return Err(faults::changed(target.path));
        }
        delete_source(from, path, &state).await
    };
    let result = deleting.await;
    // If this fails, they expire.
    let _ = to.delete(&probe).await;
    let _ = to.delete(&marker).await;
    result.map(|()| moved)
}

/// Creates a marker of the target, and returns its path. Moves share no marker, because each one deletes its own.
async fn mark(call: &Call, store: &Store, target: &Target<'_>) -> Result<FilePath, Fault> {
    for marker in target.path.markers() {
        if put_empty(store, &marker, false, target).await? {
            return Ok(marker);
        }
        let found = store.state(&marker).await?;
        let has_expired = found.is_some_and(|found| !is_recent(call, &found));
        if has_expired && put_empty(store, &marker, true, target).await? {
            return Ok(marker);
        }
    }
    Err(faults::contested(target.path))
}

/// Creates an empty file beside the target. Returns false if it exists and must not be replaced.
async fn put_empty(
    store: &Store,
    path: &FilePath,
    overwrite: bool,
    target: &Target<'_>,
) -> Result<bool, Fault> {
    let beside = Target {
        path,
        overwrite,
        key: target.key,
    };
    store.put(&beside, &Content::Bytes(Bytes::new())).await
}

fn is_recent(call: &Call, marker: &State) -> bool {
    marker.changed_at.as_millis() > call.now.as_millis() - MARKER_LIFE_MS
}

/// Ends a move whose target is complete.
async fn delete_source(store: &Store, path: &FilePath, state: &State) -> Result<(), Fault> {
    match store.state(path).await? {
        None => Ok(()),
        Some(now) if now != *state => Err(faults::changed(path)),
        Some(_) => store.delete(path).await.map_err(|fault| Fault {
            message: format!(
                "the target is written, but deleting the source has failed: {}",
                fault.message
            ),
            ..fault
        }),
    }
}

/// Returns true if another move relies on this file as its target.
async fn is_marked(call: &Call, store: &Store, path: &FilePath) -> Result<bool, Fault> {
    let prefix = temporary_prefix(path.name());
    // A listing also finds the probes, which count where a bucket ignores conditions, and the markers of older releases.
    match store
        .list(path.folder(), move |name| name.starts_with(&prefix))
        .await
    {
        Ok(markers) => return Ok(markers.values().any(|one| is_recent(call, one))),
        // The account may not list the folder, or it is too large.
        Err(fault) if fault.verdict == Verdict::Failed => {}
        Err(fault) => return Err(fault),
    }
    for marker in path.markers() {
        let found = store.state(&marker).await?;
        if found.is_some_and(|found| is_recent(call, &found)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Makes the target have this content. Returns false if it had it already.
async fn save(
    call: &Call,
    store: &Store,
    target: &Target<'_>,
    content: &Content<'_>,
) -> Result<bool, Fault> {
    match is_there(store, target, content).await {
        Ok(true) => Ok(false),
        // Some accounts may only upload. The store itself then protects an existing file.
        Err(fault) if fault.code != faults::DENIED => Err(fault),
        Ok(false) | Err(_) => put(call, store, target, content).await,
    }
}

/// Returns true if the target has this content. Fails if it has another one that must stay.
async fn is_there(
    store: &Store,
    target: &Target<'_>,
    content: &Content<'_>,
) -> Result<bool, Fault> {
    let Some(state) = store.state(target.path).await? else {
        return Ok(false);
    };
    let is_equal = content
        .equals(&Content::File(store, target.path, &state))
        .await?;
    if !is_equal && !target.overwrite {
        let path = &**target.path;
        let message = format!(
            "the file {path:?} exists with other content; choose another name, or set `overwrite: true`"
        );
        return Err(faults::failed("FILE_EXISTS", message));
    }
    Ok(is_equal)
}

/// Writes the target. Returns false if somebody else has written the same content meanwhile.
async fn put(
    call: &Call,
    store: &Store,
    target: &Target<'_>,
    content: &Content<'_>,
) -> Result<bool, Fault> {
    // The search lists the folder, which would double the cost of a small file.
    if call.may_have_run || content.size() > FILE_PART_BYTES_MAX as u64 {
        delete_leftovers(store, target).await;
    }
    if store.put(target, content).await? {
        return Ok(true);
    }
    match is_there(store, target, content).await {
        Ok(true) => Ok(false),
        Ok(false) => Err(faults::changed(target.path)),
        // The answer to an upload may have been lost, and then its repeat has found the file.
        Err(fault) if fault.code == faults::DENIED => {
            let path: &str = target.path;
            let message = format!(
                "the file {path:?} exists, and the account may not compare it: this step may have written it"
            );
            Err(faults::failed("FILE_EXISTS", message))
        }
        Err(fault) => Err(fault),
    }
}

/// Deletes the temporary files of earlier attempts of this step. A failure only wastes space.
async fn delete_leftovers(store: &Store, target: &Target<'_>) {
    if matches!(store, Store::Bucket(_)) {
        return;
    }
    let prefix = temporary_prefix(target.key);
    let found = store.list(target.path.folder(), move |name| name.starts_with(&prefix));
    for name in found.await.unwrap_or_default().keys() {
        let _ = store.delete(&target.path.sibling(name)).await;
    }
}

/// Returns true if both paths lead to one file. Their texts cannot tell: two connections may reach one folder, even by
/// different protocols. So this looks for the probe of the target beside the source.
async fn is_same_file(
    from: &Store,
    path: &FilePath,
    target: &FilePath,
    probe: &FilePath,
) -> Result<bool, Fault> {
    if from.state(&path.sibling(probe.name())).await?.is_none() {
        return Ok(false);
    }
    // Some file systems ignore the case of names, so only a listing shows whether there are two files.
    let names = [path.name().to_owned(), target.name().to_owned()];
    let listed = from.list(path.folder(), move |name| {
        names.iter().any(|one| one == name)
    });
    Ok(listed.await?.len() < 2)
}

fn same_file() -> Fault {
    Fault::field("to", "names the same file as `path`")
}

fn attachment(call: &Call, name: Option<String>) -> Result<Bytes, Fault> {
    let found = match name {
        Some(name) => call.attachments.get(&name),
        None => call
            .attachments
            .values()
            .next()
            .filter(|_| call.attachments.len() == 1),
    };
    found.cloned().ok_or_else(|| {
        let names = faults::short(format!("{:?}", call.attachments.keys()));
        let reason = format!(
            "must name one of the message's attachments, which are {names}; or set `text` or `json`"
        );
        Fault::field("attachment", reason)
    })
}

fn reply(path: &FilePath, size: u64, verb: &str, is_done: bool) -> Reply {
    json!({"path": &**path, "name": path.name(), "size": size, verb: is_done}).into()
}
