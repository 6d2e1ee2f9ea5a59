//! Finds the first cell of a sheet for which calamine returns a wrong value without an error.

use quick_xml::events::{BytesStart, Event};

use crate::format::WHOLE_MAX;

const ROUNDED: &str =
    "the number would lose digits: let the program that writes the file store it as text";
const UNUSUAL: &str =
    "the XML of the cell has an unsupported form: open the file in Excel, and save it again";
const NO_INDEX: &str = "the cell refers to a shared text, but its index is not a number";

/// A cell that must fail.
#[derive(Clone, Copy)]
pub struct Misread {
    /// Counts all cells of the sheet from 1, including empty ones.
    pub number: usize,
    pub reason: &'static str,
}

/// The search in one part of a workbook.
#[derive(Default)]
pub struct Search {
    pub found: Option<Misread>,
    cells: usize,
    kind: Kind,
    is_in_value: bool,
    /// Whether the cell has had an `<is>`, which holds its inline text.
    has_inline: bool,
    /// calamine returns an empty cell for the type `inlineStr`, unless `<is>` comes last.
    loses_inline: bool,
}

/// The type of a cell.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Kind {
    Number,
    Shared,
    Boolean,
    Inline,
    #[default]
    Text,
}

impl Search {
    /// Handles the next event of the part.
    pub fn read(&mut self, event: &Event) {
        if self.found.is_none()
            && let Some(reason) = self.problem(event)
        {
            let number = self.cells;
            self.found = Some(Misread { number, reason });
        }
    }

    fn problem(&mut self, event: &Event) -> Option<&'static str> {
        match event {
            Event::End(tag) => {
                self.is_in_value = false;
                return (self.loses_inline && tag.local_name().as_ref() == "c").then_some(UNUSUAL);
            }
            _ if self.is_in_value => return self.problem_in_value(event),
            Event::Start(tag) | Event::Empty(tag) => match tag.local_name().as_ref() {
                "c" => {
                    self.cells += 1;
                    (self.kind, self.has_inline) = (kind_of(tag), false);
                }
                "v" => {
                    self.is_in_value = matches!(event, Event::Start(_));
                    self.loses_inline |= self.has_inline;
                }
                "is" => (self.has_inline, self.loses_inline) = (true, false),
                _ => {}
            },
            _ => {}
        }
        None
    }

    fn problem_in_value(&mut self, event: &Event) -> Option<&'static str> {
        match (self.kind, event) {
            (Kind::Inline, _) => {
                self.loses_inline = true;
                None
            }
            (Kind::Number, Event::Text(text)) => is_rounded(text.trim_ascii()).then_some(ROUNDED),
            (Kind::Shared, Event::Text(text)) => {
                let is_index = !text.contains('+') && text.trim_ascii().parse::<u32>().is_ok();
                (!is_index).then_some(NO_INDEX)
            }
            (_, Event::Text(_)) | (Kind::Text, Event::GeneralRef(_) | Event::Comment(_)) => None,
            // calamine drops CDATA. Outside of texts, it also stops at the first entity or comment.
            _ => Some(UNUSUAL),
        }
    }
}

fn kind_of(cell: &BytesStart) -> Kind {
    let attribute = cell.try_get_attribute("t").ok().flatten();
    match attribute.as_ref().map(|attribute| &*attribute.value) {
        None | Some("n") => Kind::Number,
        Some("s") => Kind::Shared,
        Some("b") => Kind::Boolean,
        Some("inlineStr" | "is") => Kind::Inline,
        Some(_) => Kind::Text,
    }
}

/// Returns whether a number has more digits before its point than a double keeps.
fn is_rounded(number: &str) -> bool {
    let whole = number.split(['.', 'e', 'E']).next().unwrap_or_default();
    whole.trim_matches(['-', '+', '0']).len() > 15
        && number
            .parse::<f64>()
            .is_ok_and(|float| float.abs() > WHOLE_MAX)
}
