//! The functions of all connectors with their fields, and the addresses that each connector reaches. The guides explain them.

use crate::Builtin;

/// A function of a connector.
#[derive(Debug)]
pub(crate) struct Function {
    pub name: &'static str,
    pub(super) effect: Effect,
    pub(super) fields: &'static [Spec],
}

impl Function {
    /// Returns whether the function may take several steps even without the field `new`.
    pub fn has_pages(&self) -> bool {
        self.effect == Effect::Lists { has_pages: true }
    }
}

/// Decides whether a step may be repeated, and whether it has `items` or `idempotent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// Changes nothing, and returns a list. With `has_pages`, it may take several steps even without the field `new`.
    Lists { has_pages: bool },
    /// A repetition changes nothing more.
    Repeats,
    /// The same, unless somebody else acts in between. Then the node needs `idempotent: false`.
    Sets,
    /// A repetition does harm, unless the node has this field.
    Changes { unless: Option<&'static str> },
}

/// A field.
#[derive(Debug)]
pub(super) struct Spec {
    pub name: &'static str,
    pub kind: Kind,
    /// The meaning of a field that must be written, for the error.
    pub needed_as: Option<&'static str>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    /// Any value, with expressions.
    Value,
    /// Like `Value`. A single value is a list of one item, and a filter without matches an empty list.
    List,
    /// An object, each of whose members must have a value.
    Members,
    /// A list of names, without expressions.
    Columns,
    /// The name of a column that is not in the field `key`, which must be there.
    Version,
    /// Any value without expressions. `instead` is the advice for authors who have written one.
    Fixed {
        instead: &'static str,
    },
    Flag,
    Duration,
    OneOf(&'static [&'static str]),
    /// The name of a connection. No message may choose it, because the catalog checks who uses it.
    Connection,
    Object(&'static [Spec]),
}

const fn option(name: &'static str, kind: Kind) -> Spec {
    Spec {
        name,
        kind,
        needed_as: None,
    }
}

const fn needed(name: &'static str, kind: Kind, meaning: &'static str) -> Spec {
    Spec {
        name,
        kind,
        needed_as: Some(meaning),
    }
}

/// Returns the functions of a connector, or none if the component is no connector.
pub(crate) const fn functions(component: Builtin) -> &'static [Function] {
    match component {
        Builtin::Sql => SQL,
        Builtin::File => FILE,
        Builtin::Table => TABLE,
        Builtin::Mail => MAIL,
        _ => &[],
    }
}

/// Returns the component that reaches this `baseUrl` of a connection. `table` reaches the same ones as `file`.
#[must_use]
pub fn component_of(url: &str) -> Option<Builtin> {
    Some(
        match url.split_once("://")?.0.to_ascii_lowercase().as_str() {
            "https" | "http" => Builtin::Http,
            "postgres" | "postgresql" | "mysql" | "mariadb" => Builtin::Sql,
            "s3" | "azure" | "gs" | "sftp" | "file" => Builtin::File,
            "smtp" | "smtps" => Builtin::Mail,
            _ => return None,
        },
    )
}

const SAME_PLACE: Kind = Kind::Fixed {
    instead: "all executions share one place",
};
const FROM: &str =
    "write `start` to get everything that exists, or `now` to get only what comes later";

const STATEMENT: Spec = needed(
    "sql",
    Kind::Fixed {
        instead: "write `:name` for the value, and put the expression into `parameters`",
    },
    "the statement",
);
const PARAMETERS: Spec = option("parameters", Kind::Members);
const DECIMALS: Spec = option("decimals", Kind::OneOf(&["text"]));

const SQL: &[Function] = &[
    Function {
        name: "query",
        effect: Effect::Lists { has_pages: false },
        fields: &[
            STATEMENT,
            PARAMETERS,
            DECIMALS,
            option(
                "new",
                Kind::Object(&[
                    needed(
                        "by",
                        Kind::Columns,
                        "the columns that put the rows in order, such as [changed_at, id]",
                    ),
                    needed("from", SAME_PLACE, FROM),
                    option("lag", Kind::Duration),
                    option("zone", SAME_PLACE),
                ]),
            ),
        ],
    },
    Function {
        name: "write",
        effect: Effect::Changes {
            unless: Some("key"),
        },
        fields: &[
            needed(
                "table",
                Kind::Fixed {
                    instead: "use a node for each table",
                },
                "the name of the table",
            ),
            needed("rows", Kind::List, "the rows, such as \"{% $ %}\""),
            option("key", Kind::Columns),
            option("version", Kind::Version),
        ],
    },
    Function {
        name: "execute",
        effect: Effect::Changes { unless: None },
        fields: &[STATEMENT, PARAMETERS, DECIMALS, option("rows", Kind::List)],
    },
];

const PATH: Spec = needed(
    "path",
    Kind::Value,
    "the file, below the connection's `baseUrl`",
);
const OVERWRITE: Spec = option("overwrite", Kind::Flag);
const ATTACHMENT: Spec = option("attachment", Kind::Value);
const CHARSET: Spec = option("charset", Kind::Value);
const TO: Spec = needed(
    "to",
    Kind::Object(&[PATH, option("connection", Kind::Connection)]),
    "the target, such as {path: done/a.csv}",
);
const IF_UNCHANGED: Spec = option("ifUnchanged", Kind::Value);

const FILE: &[Function] = &[
    Function {
        name: "list",
        effect: Effect::Lists { has_pages: true },
        fields: &[
            option("path", Kind::Value),
            option(
                "new",
                Kind::Object(&[
                    needed("from", Kind::OneOf(&["start", "now"]), FROM),
                    option("still", Kind::Duration),
                ]),
            ),
        ],
    },
    Function {
        name: "read",
        effect: Effect::Repeats,
        fields: &[
            PATH,
            option("as", Kind::OneOf(&["attachment", "text", "json"])),
            CHARSET,
            IF_UNCHANGED,
        ],
    },
    Function {
        name: "write",
        effect: Effect::Sets,
        fields: &[
            PATH,
            ATTACHMENT,
            option("text", Kind::Value),
            option("json", Kind::Value),
            OVERWRITE,
        ],
    },
    Function {
        name: "copy",
        effect: Effect::Sets,
        fields: &[PATH, TO, OVERWRITE, IF_UNCHANGED],
    },
    Function {
        name: "move",
        effect: Effect::Sets,
        fields: &[PATH, TO, OVERWRITE, IF_UNCHANGED],
    },
    Function {
        name: "delete",
        effect: Effect::Sets,
        fields: &[PATH, IF_UNCHANGED],
    },
];

const FORMAT: Kind = Kind::OneOf(&["csv", "xlsx", "jsonl"]);
const DELIMITER: Spec = option("delimiter", Kind::Value);
const DECIMAL: Spec = option("decimal", Kind::OneOf(&[".", ","]));
const SHEET: Spec = option("sheet", Kind::Value);
const COLUMNS: Spec = option("columns", Kind::Value);

const TABLE: &[Function] = &[
    Function {
        name: "read",
        effect: Effect::Lists { has_pages: true },
        fields: &[
            option("path", Kind::Value),
            IF_UNCHANGED,
            ATTACHMENT,
            option("format", FORMAT),
            option("header", Kind::Value),
            option("skip", Kind::Value),
            DELIMITER,
            CHARSET,
            SHEET,
            COLUMNS,
            DECIMAL,
        ],
    },
    Function {
        name: "write",
        effect: Effect::Repeats,
        fields: &[
            needed("rows", Kind::List, "the rows, such as \"{% $ %}\""),
            needed("format", FORMAT, "csv, xlsx or jsonl"),
            option("forExcel", Kind::Flag),
            ATTACHMENT,
            DELIMITER,
            CHARSET,
            SHEET,
            COLUMNS,
            DECIMAL,
        ],
    },
];

const MAIL: &[Function] = &[Function {
    name: "send",
    effect: Effect::Changes { unless: None },
    fields: &[
        option("from", Kind::Value),
        needed("to", Kind::Value, "the recipient, or a list of them"),
        option("cc", Kind::Value),
        option("bcc", Kind::Value),
        option("replyTo", Kind::Value),
        needed("subject", Kind::Value, "the subject of the mail"),
        option("text", Kind::Value),
        option("html", Kind::Value),
        option("attachments", Kind::List),
    ],
}];
