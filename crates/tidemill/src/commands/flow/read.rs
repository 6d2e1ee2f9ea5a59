//! Reads and checks flow files.

use tidemill_flow::{self as flow, Severity};
use tidemill_types::{flow::FlowDocument, limits::FLOW_DOCUMENT_BYTES_MAX};

use crate::{
    commands::resource::documents::is_resource,
    failure::{Failure, Problem},
    input,
};

/// The content of one flow file and the problems found in it.
#[derive(Debug)]
pub struct FlowFile {
    pub name: String,
    pub documents: Vec<FlowDocument>,
    /// The text, if it has only one document. The server keeps its comments.
    pub text: Option<String>,
    pub errors: Vec<Problem>,
    pub warnings: Vec<Problem>,
    /// The number of documents that are no flows, such as connections. They are not checked.
    pub resources: usize,
}

/// Reads a file, or stdin for `-`, and checks all documents in it.
pub fn read(name: &str) -> Result<FlowFile, Failure> {
    // If the file is longer, the parser reports the limit.
    let bytes = input::read(name, FLOW_DOCUMENT_BYTES_MAX)?;
    let text = String::from_utf8(bytes).map_err(|error| {
        let reason = error.utf8_error();
        Failure::failed("FILE", format!("{name}: not UTF-8 text: {reason}"))
    })?;
    Ok(check(name, &text))
}

fn check(name: &str, text: &str) -> FlowFile {
    let mut file = FlowFile {
        name: name.to_owned(),
        documents: Vec::new(),
        text: None,
        errors: Vec::new(),
        warnings: Vec::new(),
        resources: 0,
    };
    let values = flow::read_values(text).unwrap_or_default();
    let (resources, flows): (Vec<_>, Vec<_>) = values
        .into_iter()
        .partition(|(_, value)| is_resource(value));
    for (place, value) in &flows {
        file.add(ignored_owners(value).into_iter().collect(), place);
    }
    if !resources.is_empty() {
        file.resources = resources.len();
        for (place, value) in flows {
            match flow::parse_value(&value) {
                Err(problems) => file.add(problems, &place),
                Ok(document) => {
                    file.add(flow::validate(&document), &place);
                    file.documents.push(document);
                }
            }
        }
        return file;
    }
    match flow::parse(text) {
        Err(problems) => file.add(problems, ""),
        Ok(documents) => {
            for (i, document) in documents.iter().enumerate() {
                // Same as `parse`: with several documents in a file, pointers begin with the document's index.
                let prefix = if documents.len() > 1 {
                    format!("/{i}")
                } else {
                    String::new()
                };
                file.add(flow::validate(document), &prefix);
            }
            file.text = (documents.len() == 1).then(|| text.to_owned());
            file.documents = documents;
        }
    }
    file
}

/// Returns a warning if a document looks like that of a private flow.
fn ignored_owners(document: &serde_json::Value) -> Option<flow::Problem> {
    let owners = document.get("owners")?;
    let is_open = |owners: &Vec<serde_json::Value>| {
        owners.is_empty() || owners.iter().any(|owner| owner["type"] == "tenant")
    };
    let message =
        "is ignored, so it does not make the flow private: use `tidemill flow apply --owner`";
    (!owners.as_array().is_some_and(is_open))
        .then(|| flow::Problem::warning("/owners", flow::code::SERVER_MANAGED, message))
}

impl FlowFile {
    fn add(&mut self, problems: Vec<flow::Problem>, prefix: &str) {
        for problem in problems {
            let list = match problem.severity {
                Severity::Error => &mut self.errors,
                Severity::Warning => &mut self.warnings,
            };
            list.push(Problem {
                file: self.name.clone(),
                pointer: format!("{prefix}{}", problem.pointer),
                code: problem.code.to_owned(),
                message: problem.message,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "{name: a, graph: {nodes: [{id: n, componentId: c, function: f}]}}";

    #[test]
    fn pointers_begin_with_the_document_index_when_a_file_has_several() {
        let file = check(
            "x",
            &format!("{GOOD}\n---\n{}\n", GOOD.replace("name: a", "name: b")),
        );
        assert_eq!(file.documents.len(), 2);
        assert_eq!(file.errors, []);
        let file = check("x", &format!("{GOOD}\n---\n{{name: b, nmae: c}}\n"));
        assert!(
            file.errors
                .iter()
                .all(|problem| problem.pointer.starts_with("/1")),
            "{file:?}"
        );
        assert!(file.errors.len() >= 2, "all problems at once: {file:?}");
        assert_eq!(file.errors[0].file, "x");
    }

    #[test]
    fn owners_in_a_file_get_a_warning_unless_the_tenant_is_one() {
        for (kind, warnings) in [("user", 1), ("tenant", 0)] {
            let text = GOOD.replace(
                "name: a",
                &format!("owners: [{{id: a, type: {kind}}}], name: a"),
            );
            assert_eq!(check("x", &text).warnings.len(), warnings);
        }
    }

    #[test]
    fn resources_beside_flows_are_skipped() {
        let text = format!(
            "name: shop\nconnection: {{baseUrl: https://api.shop.example}}\n---\n\
             {{name: shop, baseUrl: https://api.shop.example}}\n---\n\
             {{name: worker, serviceAccount: {{}}}}\n---\n{GOOD}\n"
        );
        let file = check("x", &text);
        assert_eq!((file.resources, file.documents.len()), (3, 1));
        assert_eq!(file.errors, []);
        let file = check("x", &text.replace("function: f", "functoin: f"));
        assert!(!file.errors.is_empty());
        assert!(
            file.errors
                .iter()
                .all(|problem| problem.pointer.starts_with("/3/")),
            "{file:?}"
        );
    }

    #[test]
    fn missing_file_is_named_in_the_error() {
        let error = read("/nowhere/x.yaml").unwrap_err();
        assert!(error.message().contains("/nowhere/x.yaml"));
    }
}
