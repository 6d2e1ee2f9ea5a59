//! Finds the parts of a document that older releases would reject or misread.

use tidemill_types::{flow::FlowDocument, language::Language, level::Feature};

use crate::{Builtin, python};

/// A part of a document that can only run when all nodes of the cluster know it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewPart {
    /// JSON pointer to the part.
    pub pointer: String,
    /// The feature that the nodes must know.
    pub feature: Feature,
}

/// Returns the part of a document that needs the highest level, if any needs one.
pub fn newest_part(doc: &FlowDocument) -> Option<NewPart> {
    for (at, node) in doc.graph.nodes.iter().enumerate() {
        let next = node
            .fields
            .get("pages")
            .and_then(|pages| pages["next"].as_str());
        if node.component_id == Builtin::Http.component()
            && next.is_some_and(|next| next.contains("$page"))
        {
            let (pointer, feature) = (
                format!("/graph/nodes/{at}/fields/pages/next"),
                Feature::PageNumbers,
            );
            return Some(NewPart { pointer, feature });
        }
    }
    let changes = ["write", "copy", "move", "delete"];
    for (builtin, functions, field, feature) in [
        (
            Builtin::Sql,
            &["write"][..],
            "version",
            Feature::RowVersions,
        ),
        (
            Builtin::Table,
            &["read"],
            "ifUnchanged",
            Feature::ReadVersions,
        ),
        (
            Builtin::File,
            &["read", "copy"],
            "ifUnchanged",
            Feature::ReadVersions,
        ),
        (
            Builtin::File,
            &changes,
            "ifUnchanged",
            Feature::FileVersions,
        ),
        (Builtin::File, &changes, "idempotent", Feature::FilesOnce),
    ] {
        for (at, node) in doc.graph.nodes.iter().enumerate() {
            if node.component_id == builtin.component()
                && functions.contains(&&*node.function)
                && node.fields.contains_key(field)
            {
                let pointer = format!("/graph/nodes/{at}/fields/{field}");
                return Some(NewPart { pointer, feature });
            }
        }
    }
    if doc.label.is_some() {
        let (pointer, feature) = ("/label".to_owned(), Feature::Labels);
        return Some(NewPart { pointer, feature });
    }
    for (at, node) in doc.graph.nodes.iter().enumerate() {
        if python::runs_code(node) && python::language(&node.fields) != Language::Python {
            let (pointer, feature) = (format!("/graph/nodes/{at}/fields/file"), Feature::Languages);
            return Some(NewPart { pointer, feature });
        }
    }
    for (at, node) in doc.graph.nodes.iter().enumerate() {
        let part = match Builtin::from_component(&node.component_id) {
            Some(builtin) if builtin.is_connector() || builtin == Builtin::Signal => "componentId",
            _ if node
                .wait_for
                .as_ref()
                .is_some_and(|wait| wait.contains_key("signal")) =>
            {
                "waitFor/signal"
            }
            _ => continue,
        };
        let (pointer, feature) = (format!("/graph/nodes/{at}/{part}"), Feature::Data);
        return Some(NewPart { pointer, feature });
    }
    let calls = |pointer: String| {
        let feature = Feature::Calls;
        Some(NewPart { pointer, feature })
    };
    if doc.input.is_some() {
        return calls("/input".to_owned());
    }
    if doc.trigger.tool {
        return calls("/trigger/tool".to_owned());
    }
    if doc.trigger.has_no_webhook {
        return calls("/trigger/webhook".to_owned());
    }
    if doc.concurrency.is_some() {
        return calls("/concurrency".to_owned());
    }
    for (at, node) in doc.graph.nodes.iter().enumerate() {
        if crate::compile::returns_items(node) {
            return calls(format!("/graph/nodes/{at}/fields/items"));
        }
        if node.wait_for.is_some() {
            return calls(format!("/graph/nodes/{at}/waitFor"));
        }
        if node.component_id == Builtin::Subflow.component() {
            return calls(format!("/graph/nodes/{at}/componentId"));
        }
    }
    None
}
