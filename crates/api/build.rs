//! Compiles the public messages in `/proto` with protox, so that the build needs no protoc. Also writes a table of all
//! methods from the options that they declare.

use std::{
    collections::BTreeMap,
    error::Error,
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
};

use prost_reflect::{
    DescriptorPool, ExtensionDescriptor, Kind, MessageDescriptor, MethodDescriptor, Value,
};

/// The messages with debug output in `src/secret.rs`.
const WITH_OWN_DEBUG: [&str; 18] = [
    "tidemill.v1.AgentAnswer",
    "tidemill.v1.AgentCredentials",
    "tidemill.v1.AgentHeader",
    "tidemill.v1.AgentRequest",
    "tidemill.v1.InviteMachineResponse",
    "tidemill.v1.JoinAgentRequest",
    "tidemill.v1.MachineInvitation",
    "tidemill.v1.MachineToken",
    "tidemill.v1.User",
    "tidemill.v1.Token",
    "tidemill.v1.SetPasswordRequest",
    "tidemill.v1.CreateTokenResponse",
    "tidemill.v1.CreateAdminResponse",
    "tidemill.v1.StartLoginResponse",
    "tidemill.v1.PollLoginRequest",
    "tidemill.v1.Task",
    "tidemill.v1.TaskCredentials",
    "tidemill.v1.TaskSettings",
];

/// The fields of requests that contain the id or the name of a flow. `crates/proto/tests/requests.rs` fails if one is
/// missing.
const FLOW_FIELDS: [&str; 2] = ["flow", "kept_signals_of"];

fn main() -> Result<(), Box<dyn Error>> {
    let root = Path::new(&std::env::var("CARGO_MANIFEST_DIR")?).join("../../proto");
    println!("cargo:rerun-if-changed={}", root.display());
    let mut files: Vec<PathBuf> = fs::read_dir(root.join("tidemill/v1"))?
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<_, _>>()?;
    files.sort();
    let mut compiler = protox::Compiler::new([&root])?;
    compiler.include_imports(true).include_source_info(true);
    compiler.open_files(&files)?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let pool = compiler.descriptor_pool();
    fs::write(out.join("methods.rs"), methods(&pool)?)?;
    // The debug output of the messages with sealed fields.
    let mut debug = BTreeMap::new();
    let kinds = kinds(&pool, &mut debug)?;
    let debug_source: String = debug.values().map(String::as_str).collect();
    fs::write(out.join("kinds.rs"), kinds + &debug_source)?;
    let without_debug = WITH_OWN_DEBUG.iter().map(ToString::to_string);
    prost_build::Config::new()
        // Share payloads instead of copying them: the bytes of a message are a slice of the frame that it arrived in.
        .bytes(["."])
        // Equal messages must have equal bytes, because the server compares requests by their bytes.
        .btree_map(["."])
        // The generated output would print secrets.
        .skip_debug(
            without_debug
                .chain(debug.into_keys())
                .map(|name| format!(".{name}")),
        )
        // The conversion to JSON finds the descriptor of a message by its name.
        .enable_type_names()
        .compile_fds(compiler.file_descriptor_set())?;
    Ok(())
}

/// Returns the source of the table of all methods, and of `impl Method` for the unary ones.
fn methods(pool: &DescriptorPool) -> Result<String, Box<dyn Error>> {
    let mut table =
        String::from("/// All methods of the public API.\npub const METHODS: &[MethodInfo] = &[\n");
    let mut impls = String::new();
    let mut in_environment = Vec::new();
    for service in pool.services() {
        for method in service.methods() {
            let path = format!("/{}/{}", service.full_name(), method.name());
            let permission = permission(pool, &method).ok_or_else(|| {
                format!(
                    "{path} declares no permission: add `option (tidemill.v1.permission) = \"…\";`"
                )
            })?;
            writeln!(
                table,
                "    MethodInfo {{ path: {path:?}, permission: {permission:?} }},"
            )?;
            if method.is_client_streaming() || method.is_server_streaming() {
                continue;
            }
            let (request, answer) = (method.input(), method.output());
            let has_id = request.get_field_by_name("request_id").is_some();
            // A method that only reads declares a permission to read, or its name says so.
            let is_write = match permission.as_str() {
                "none" => false,
                // Every method of this kind that changes something has a request id.
                "signed_in" => has_id,
                permission => {
                    !permission.ends_with(".read")
                        && !["Get", "List"]
                            .iter()
                            .any(|verb| method.name().starts_with(verb))
                }
            };
            // In a method that only reads, a field with this name is a filter, such as in `ListExecutions`. It must stay
            // empty if the caller leaves it out.
            let id = if has_id && is_write {
                "Some(&mut self.request_id)"
            } else {
                "None"
            };
            let mut text_field = |message: &MessageDescriptor, name: &str| {
                let field = message.get_field_by_name(name);
                let is_text = field.is_some_and(|field| matches!(field.kind(), Kind::String));
                if is_text {
                    in_environment.push(format!("{}.{name}", message.name()));
                }
                is_text
            };
            let mut flows = Vec::new();
            for name in FLOW_FIELDS {
                if text_field(&request, name) {
                    flows.push(format!("&mut self.{name}"));
                }
            }
            let flows = flows.join(", ");
            let environment = match request.get_field_by_name("hello").map(|field| field.kind()) {
                Some(Kind::Message(hello)) if text_field(&hello, "environment") => {
                    "self.hello.as_mut().map(|hello| &mut hello.environment)"
                }
                _ if text_field(&request, "environment") => "Some(&mut self.environment)",
                _ => "None",
            };
            writeln!(
                impls,
                "impl Method for v1::{} {{\n    type Answer = v1::{};\n    const RPC: &'static str = {:?};\n    \
                 const PATH: &'static str = {path:?};\n    const PERMISSION: &'static str = {permission:?};\n    \
                 const IS_WRITE: bool = {is_write};\n    fn request_id_mut(&mut self) -> Option<&mut String> {{ {id} }}\n    \
                 fn flows_mut(&mut self) -> Vec<&mut String> {{ vec![{flows}] }}\n    \
                 fn environment_mut(&mut self) -> Option<&mut String> {{ {environment} }}\n}}",
                request.name(),
                answer.name(),
                method.name(),
            )?;
        }
    }
    table.push_str("];\n");
    writeln!(
        table,
        "/// The fields that [`Method::flows_mut`] and [`Method::environment_mut`] return, such as `GetFlowRequest.flow`.\n\
         pub const FIELDS_IN_ENVIRONMENT: &[&str] = &{in_environment:?};"
    )?;
    Ok(table + &impls)
}

/// Returns the source of everything that depends on the kinds of resources. These are the fields of `Resource.spec`.
/// Adds the debug output of messages with sealed fields to `debug`, by the name of the message.
fn kinds(
    pool: &DescriptorPool,
    debug: &mut BTreeMap<String, String>,
) -> Result<String, Box<dyn Error>> {
    let sealed = pool.get_extension_by_name("tidemill.v1.sealed");
    let sealed = sealed.ok_or("there is no option sealed")?;
    let resource = pool.get_message_by_name("tidemill.v1.Resource");
    let resource = resource.ok_or("there is no message Resource")?;
    let spec = resource.oneofs().find(|oneof| oneof.name() == "spec");
    let spec = spec.ok_or("Resource has no oneof spec")?;
    let [mut infos, mut impls, mut by_name, mut to_info, mut arms] = [const { String::new() }; 5];
    for field in spec.fields() {
        let Kind::Message(message) = field.kind() else {
            return Err(format!("{} must be a message", field.full_name()).into());
        };
        let secrets = match secrets(&sealed, &message, ("self", ""), debug)? {
            none if none.is_empty() => "Vec::new()".to_owned(),
            some => format!("let mut found = Vec::new();\n{some}found"),
        };
        let (name, number, message) = (field.name(), field.number(), message.name());
        let capitalised = |word: &str| word[..1].to_uppercase() + &word[1..];
        let variant: String = name.split('_').map(capitalised).collect();
        writeln!(infos, "    <v1::{message} as Kind>::INFO,")?;
        writeln!(
            by_name,
            "            {name:?} => Some(Self::{variant}(v1::{message}::default())),"
        )?;
        writeln!(
            to_info,
            "            Self::{variant}(_) => <v1::{message} as Kind>::INFO,"
        )?;
        writeln!(
            arms,
            "            $crate::v1::resource::Spec::{variant}($message) => $then,"
        )?;
        writeln!(
            impls,
            "impl Kind for v1::{message} {{\n    \
             const INFO: KindInfo = KindInfo {{ name: {name:?}, number: {number} }};\n    \
             fn of(spec: &v1::resource::Spec) -> Option<&Self> {{\n        \
             if let v1::resource::Spec::{variant}(message) = spec {{ Some(message) }} else {{ None }}\n    }}\n    \
             fn secrets(&mut self) -> Vec<Secret<'_>> {{\n{secrets}\n    }}\n}}\n\
             impl From<v1::{message}> for v1::resource::Spec {{\n    \
             fn from(message: v1::{message}) -> Self {{ Self::{variant}(message) }}\n}}"
        )?;
    }
    Ok(format!(
        "/// All kinds of resources.\npub const KINDS: &[KindInfo] = &[\n{infos}];\n{impls}
impl v1::resource::Spec {{
    /// Returns an empty spec of the kind with this name, such as `service_account`.
    #[must_use]
    pub fn named(kind: &str) -> Option<Self> {{
        match kind {{
{by_name}            _ => None,
        }}
    }}

    /// Returns the kind of the message.
    #[must_use]
    pub const fn kind(&self) -> KindInfo {{
        match self {{
{to_info}        }}
    }}
}}

/// Runs an expression with the message in a spec, whatever its kind is:
/// `with_message!(spec, message => message.clear())`.
#[macro_export]
macro_rules! with_message {{
    ($spec:expr, $message:ident => $then:expr) => {{
        match $spec {{
{arms}        }}
    }};
}}
"
    ))
}

/// Returns statements that push the sealed fields of a message to the list `found`, or an empty text if it has none.
/// `place` is the message in Rust, and `path` its place in JSON.
fn secrets(
    sealed: &ExtensionDescriptor,
    message: &MessageDescriptor,
    (place, path): (&str, &str),
    debug: &mut BTreeMap<String, String>,
) -> Result<String, Box<dyn Error>> {
    let [mut source, mut shown] = [const { String::new() }; 2];
    let mut has_secret = false;
    for field in message.fields() {
        // `r#` also allows names such as `type`.
        let name = format!("r#{}", field.name());
        let path = format!("{path}{}", field.json_name());
        if *field.options().get_extension(sealed) == Value::Bool(true) {
            if !matches!(field.kind(), Kind::String) || !field.supports_presence() {
                let name = field.full_name();
                return Err(format!("{name} is sealed, so it must be an `optional string`").into());
            }
            has_secret = true;
            // Only the path of a field in a map contains a variable, which is the key.
            let path = if path.contains('{') {
                format!("format!({path:?})")
            } else {
                format!("{path:?}.to_owned()")
            };
            writeln!(source, "found.push(({path}, &mut {place}.{name}));")?;
            continue;
        }
        write!(shown, ".field({:?}, &self.{name})", field.name())?;
        let (Kind::Message(inner), false) = (field.kind(), field.is_list()) else {
            continue;
        };
        let (inner, path, visit) = if inner.is_map_entry() {
            let Kind::Message(value) = inner.map_entry_value_field().kind() else {
                continue;
            };
            let key = format!("{}_key", field.name());
            let visit = format!("for ({key}, {name}) in");
            (value, format!("{path}.{{{key}}}."), visit)
        } else {
            (inner, format!("{path}."), format!("if let Some({name}) ="))
        };
        let inner = secrets(sealed, &inner, (&name, &path), debug)?;
        if !inner.is_empty() {
            writeln!(source, "{visit} &mut {place}.{name} {{\n{inner}}}")?;
        }
    }
    if has_secret {
        let name = message.name();
        let output = format!(
            "impl std::fmt::Debug for v1::{name} {{\n    \
             fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {{\n        \
             f.debug_struct({name:?}){shown}.finish_non_exhaustive()\n    }}\n}}\n"
        );
        debug.insert(message.full_name().to_owned(), output);
    }
    Ok(source)
}

fn permission(pool: &DescriptorPool, method: &MethodDescriptor) -> Option<String> {
    let option = pool.get_extension_by_name("tidemill.v1.permission")?;
    let options = method.options();
    match options.get_extension(&option).as_ref() {
        Value::String(text) if !text.is_empty() => Some(text.clone()),
        _ => None,
    }
}
