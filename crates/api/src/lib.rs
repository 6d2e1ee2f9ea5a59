//! The messages of the public API, generated from `/proto/tidemill/v1`, and what its methods declare.
//!
//! This crate has no transport, so the core can decide on the same message that a client has sent. The crate `proto`
//! adds the services.

mod message;
mod secret;

pub use self::message::{Excess, ITEM_BYTES};

/// The messages (`proto/tidemill/v1`).
#[allow(clippy::all, clippy::pedantic, missing_docs)]
pub mod v1 {
    include!(concat!(env!("OUT_DIR"), "/tidemill.v1.rs"));
}

/// What a method declares in its `.proto` file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MethodInfo {
    /// The path of its requests, such as `/tidemill.v1.FlowService/GetFlow`.
    pub path: &'static str,
    /// The permission that a caller needs, such as `flows.read`. `none` if it needs none.
    pub permission: &'static str,
}

/// A kind of resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KindInfo {
    /// Name of the kind, such as `service_account`.
    pub name: &'static str,
    /// Number of the kind in stored keys.
    pub number: u16,
}

/// The message that describes resources of one kind. The build implements this for the fields of `Resource.spec`.
pub trait Kind:
    prost::Message + Default + Clone + PartialEq + Into<v1::resource::Spec> + 'static
{
    /// The kind.
    const INFO: KindInfo;

    /// Returns the message in a spec, or `None` if the spec has another kind.
    fn of(spec: &v1::resource::Spec) -> Option<&Self>;

    /// Returns all sealed fields.
    fn secrets(&mut self) -> Vec<Secret<'_>>;
}

/// A sealed field: its place in the JSON of the message, such as `auth.token` or `settings.crm.secret`, and its value.
pub type Secret<'a> = (String, &'a mut Option<String>);

/// The request of a method with one request and one answer. The build implements this for all of them.
pub trait Method: prost::Name + Default + Clone + 'static {
    /// The message that answers the request.
    type Answer: prost::Message + Default + 'static;
    /// The method's name, such as `GetFlow`.
    const RPC: &'static str;
    /// The path of its requests, such as `/tidemill.v1.FlowService/GetFlow`.
    const PATH: &'static str;
    /// The permission that a caller needs, such as `flows.read`. `none` if it needs none.
    const PERMISSION: &'static str;
    /// True if the method changes something: then a lost answer means that the outcome is unknown.
    const IS_WRITE: bool;

    /// Returns the request id with which the request can be repeated. `None` if the method only reads.
    fn request_id_mut(&mut self) -> Option<&mut String>;

    /// Returns all fields with the id or the name of a flow.
    fn flows_mut(&mut self) -> Vec<&mut String>;

    /// Returns the field `environment` of the request or of its `hello`. `None` if the request has no such field.
    fn environment_mut(&mut self) -> Option<&mut String>;
}

include!(concat!(env!("OUT_DIR"), "/methods.rs"));
include!(concat!(env!("OUT_DIR"), "/kinds.rs"));

#[cfg(test)]
mod tests {
    use super::{Kind as _, Method as _, v1};

    #[test]
    fn request_id_is_a_filter_when_the_method_only_reads() {
        // Callers that leave out the id of a write get a new one. A list would then match nothing.
        let mut list = v1::ListExecutionsRequest::default();
        assert!(list.request_id_mut().is_none());
        let mut start = v1::StartExecutionRequest::default();
        assert!(start.request_id_mut().is_some());
    }

    #[test]
    fn sealed_field_in_a_map_has_the_key_in_its_place() {
        let setting = v1::CodeSetting {
            secret: Some("s3cret".into()),
            ..v1::CodeSetting::default()
        };
        let mut code = v1::CodeSettings {
            settings: [("crm".to_owned(), setting)].into(),
            ..v1::CodeSettings::default()
        };
        let secrets = code.secrets();
        let found = secrets
            .iter()
            .map(|(place, secret)| (&**place, secret.as_deref()));
        assert!(found.eq([("settings.crm.secret", Some("s3cret"))]));
    }
}
