//! The syntax tree. The parser builds it in one pass, and it never changes afterwards.

use crate::functions::Builtin;
use crate::pattern::Pattern;
use crate::signature::Signature;

/// Index into [`Tree::labels`]. Each `%` in the source has one.
pub(crate) type Slot = usize;

/// A parsed expression.
#[derive(Debug)]
pub(crate) struct Tree {
    pub root: Box<Node>,
    /// For each `%`, the name of the internal variable that holds its value. Several `%` that refer to the same path
    /// step share a name.
    pub labels: Vec<String>,
    /// All variables in the source except `$`, `$$` and library functions, sorted by name.
    pub variables: Vec<Variable>,
}

/// A variable that the source mentions.
#[derive(Debug)]
pub(crate) struct Variable {
    pub name: String,
    /// Position of its first mention, in characters.
    pub position: usize,
    /// Whether the source defines it anywhere: with `:=`, `@` or `#`, or as a parameter.
    pub is_defined: bool,
}

#[derive(Debug)]
pub(crate) struct Node {
    pub kind: Kind,
    /// Position in the source, in characters.
    pub position: usize,
    /// Number of levels in this subtree, including this node.
    pub depth: u32,
    /// Filters of a node that is not a path step.
    pub predicates: Vec<Node>,
    /// Filters and index variables of a path step.
    pub stages: Vec<Stage>,
    pub group: Option<Grouping>,
    /// The source has `[]` after this node.
    pub keep_array: bool,
    /// An array constructor at the start or end of a path. Its result is not flattened.
    pub constructed: bool,
    /// The path step binds variables, so the path produces tuples: values with their variables.
    pub tuple: bool,
    /// Name of the variable in `@$name`.
    pub focus: Option<String>,
    /// Name of the variable in `#$name`.
    pub index: Option<String>,
    /// Slot of a later `%` that refers to the context of this path step.
    pub ancestor: Option<Slot>,
    /// Each `%` in this subtree whose path step is not found yet. Used only while parsing.
    pub seeking: Vec<Slot>,
}

#[derive(Debug)]
pub(crate) enum Stage {
    Filter(Node),
    Index(String),
}

#[derive(Debug)]
pub(crate) struct Grouping {
    pub pairs: Vec<(Node, Node)>,
}

#[derive(Debug)]
pub(crate) struct SortTerm {
    pub descending: bool,
    pub expression: Node,
}

#[derive(Debug)]
pub(crate) struct Lambda {
    pub parameters: Vec<String>,
    pub signature: Option<Signature>,
    pub body: Node,
}

#[derive(Debug)]
pub(crate) struct Transform {
    pub pattern: Node,
    pub update: Node,
    pub delete: Option<Node>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operator {
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Concatenate,
    Range,
    In,
    And,
    Or,
}

#[derive(Debug)]
pub(crate) enum Kind {
    Path {
        steps: Vec<Node>,
        keep_singleton: bool,
    },
    Name(String),
    String(String),
    Number(f64),
    /// An integer that may not fit a double.
    Long(serde_json::Number),
    Bool(bool),
    Null,
    Wildcard,
    Descendant,
    Parent(Slot),
    /// A variable. The empty name is the context (`$`). `builtin` is the library function of this name, which a
    /// variable can hide.
    Variable {
        name: String,
        builtin: Option<&'static Builtin>,
    },
    Regex(Box<Pattern>),
    Binary {
        operator: Operator,
        left: Box<Node>,
        right: Box<Node>,
    },
    Negate(Box<Node>),
    Array(Vec<Node>),
    Object(Grouping),
    Call {
        procedure: Box<Node>,
        arguments: Vec<Node>,
    },
    /// A call with placeholders. `None` is a `?`.
    Partial {
        procedure: Box<Node>,
        arguments: Vec<Option<Node>>,
    },
    Lambda(Box<Lambda>),
    Condition {
        condition: Box<Node>,
        then: Box<Node>,
        otherwise: Option<Box<Node>>,
    },
    /// `a ?: b`
    Elvis {
        left: Box<Node>,
        right: Box<Node>,
    },
    /// `a ?? b`
    Coalesce {
        left: Box<Node>,
        right: Box<Node>,
    },
    Block(Vec<Node>),
    Bind {
        name: String,
        value: Box<Node>,
    },
    Apply {
        left: Box<Node>,
        right: Box<Node>,
    },
    Transform(Box<Transform>),
    Sort(Vec<SortTerm>),
}

impl Node {
    /// Creates a boxed node. Boxes keep the parser's stack frames small, because it recurses.
    pub fn new(kind: Kind, position: usize) -> Box<Self> {
        Box::new(Self {
            kind,
            position,
            depth: 1,
            predicates: Vec::new(),
            stages: Vec::new(),
            group: None,
            keep_array: false,
            constructed: false,
            tuple: false,
            focus: None,
            index: None,
            ancestor: None,
            seeking: Vec::new(),
        })
    }
}
