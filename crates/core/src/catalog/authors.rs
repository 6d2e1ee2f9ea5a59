//! Keeps the changes of a developer in `staging` out of `default`, unless a request names them.
//!
//! All environments share the draft and the versions. A request for "the draft" or "the newest version" would therefore run
//! changes that the caller may never have seen. So drafts and versions record a *limited author*: an account that has a grant
//! for some environments, and may not start flows in `default`. A tenant without such grants has no limited authors.

use tidemill_rows::table::{FlowRow, FlowVersionRow, flow_version_key};
use tidemill_types::{FlowId, Scope};

use super::{Catalog, FlowIn};
use crate::{
    DecideError, Rejection,
    owners::CONTROL,
    resource::{Resources, has_limited_grant},
    write_buffer::{Damage, Rows},
};

impl Catalog {
    /// Returns the caller's name if the caller is a limited author.
    pub(super) fn as_limited_author(
        &self,
        scope: &Scope,
        rows: &dyn Rows,
    ) -> Result<Option<String>, Damage> {
        // The grants count, because the author could use a token that has no permission in any single environment.
        let resources = Resources::new(scope.tenant, &self.writes, rows);
        let is_limited = !scope.has_in(CONTROL, "") && has_limited_grant(&scope.actor, resources)?;
        Ok(is_limited.then(|| scope.actor.to_string()))
    }

    /// Returns the limited author whose changes the present draft may contain. There is none if the draft equals the version
    /// that ran last in `default`.
    pub(super) fn limited_author_of_draft(
        &self,
        id: FlowId,
        row: &FlowRow,
        rows: &dyn Rows,
    ) -> Result<Option<String>, Damage> {
        if row.limited_author.is_empty() {
            return Ok(None);
        }
        let key = flow_version_key(id, self.deployment(id, rows)?.last_active());
        let last: Option<FlowVersionRow> = self.writes.read(rows, &key)?;
        let draft = self.draft(id, rows)?;
        let has_run = last.is_some_and(|last| last.document == draft);
        Ok((!has_run).then(|| row.limited_author.clone()))
    }

    /// Rejects a request to publish any revision of a draft with changes of a limited author, if the caller may start flows in
    /// `default`. Such a caller, like the route `start` of OIH, then starts the version that it gets.
    pub(super) fn check_unnamed_draft(
        &self,
        scope: &Scope,
        found: &FlowIn,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let (id, revision) = (found.flow, found.row.revision);
        if scope.has_in(CONTROL, "")
            && let Some(author) = self.limited_author_of_draft(id, &found.row, rows)?
        {
            let reason = format!(
                "{author} has changed the draft, and could not start flows in the environment default. Check it with \
                 `tidemill flow get {id} --document`, publish it with `tidemill flow publish {id} --revision {revision}`, \
                 and start that version by its number"
            );
            return Err(Rejection::invalid("flow", reason).into());
        }
        Ok(())
    }

    /// Returns the version for a start that names none. Rejects a version of a limited author in `default`, unless it ran there
    /// last.
    pub(super) fn newest_to_start(
        &self,
        found: &FlowIn,
        rows: &dyn Rows,
    ) -> Result<u32, DecideError> {
        let (id, version) = (found.flow, found.row.latest_version);
        if !found.environment.is_empty() || self.deployment(id, rows)?.last_active() == version {
            return Ok(version);
        }
        let newest: Option<FlowVersionRow> =
            self.writes.read(rows, &flow_version_key(id, version))?;
        let author = newest.unwrap_or_default().limited_author;
        if author.is_empty() {
            return Ok(version);
        }
        let reason = format!(
            "the newest version has changes of {author}, who could not start flows in the environment default. Check it with \
             `tidemill flow get {id} --document --flow-version {version}`, and start it with \
             `tidemill flow start {id} --flow-version {version}`"
        );
        Err(Rejection::invalid("version", reason).into())
    }
}
