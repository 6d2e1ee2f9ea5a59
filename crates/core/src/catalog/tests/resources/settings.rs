//! Tests of the settings of Python code, and of archived flows.

use tidemill_api::v1::{CodeSetting, CodeSettings};

use super::{connections::add_seal, *};
use crate::{
    catalog::tests::tenants::commands,
    command::{PatchFlow, PrepareTrial},
};

/// Returns settings with these names and JSON values. An empty value stands for a secret that is left out.
fn settings(values: &[(&str, &str)]) -> CodeSettings {
    let setting = |(name, value): &(&str, &str)| {
        let setting = CodeSetting {
            value: (*value).into(),
            ..CodeSetting::default()
        };
        ((*name).to_owned(), setting)
    };
    CodeSettings {
        settings: values.iter().map(setting).collect(),
        ..CodeSettings::default()
    }
}

fn with_secret(secret: &str) -> CodeSettings {
    let mut settings = settings(&[("crm", "")]);
    let crm = settings.settings.get_mut("crm").expect("a setting");
    crm.secret = Some(secret.into());
    settings
}

fn archived() -> CodeSettings {
    CodeSettings {
        archived: true,
        ..CodeSettings::default()
    }
}

impl Bench {
    fn settings(&self) -> Option<CodeSettings> {
        match self.resource("code", "orders")?.spec? {
            Spec::Code(settings) => Some(settings),
            other => panic!("{other:?}"),
        }
    }

    /// Returns the number of the last change of a setting.
    fn change_of(&self, name: &str) -> u64 {
        self.settings().expect("some settings").settings[name].change
    }

    fn rename(&mut self, name: &str) -> Result<CatalogReply, Rejection> {
        let request_id = self.request();
        self.ask(CatalogCommand::Patch(PatchFlow {
            scope: Scope::open(),
            flow: "orders".into(),
            changes: format!(r#"{{"name": "{name}"}}"#).into(),
            owners: Vec::new(),
            request_id,
        }))
    }
}

#[test]
fn edit_gives_a_new_number_to_the_edited_setting_only() {
    let mut bench = Bench::new();
    bench.apply(DOCUMENT);
    let first = settings(&[("cursor", "0"), ("region", "\"eu\"")]);
    let created = bench.store("orders", first.clone()).expect("created");
    assert!(created.created);
    let numbers = [bench.change_of("cursor"), bench.change_of("region")];
    assert!(!bench.store("orders", first.clone()).expect("same").changed);
    let edited = settings(&[("cursor", "0"), ("region", "\"us\"")]);
    assert!(bench.store("orders", edited).expect("edited").changed);
    assert_eq!(bench.change_of("cursor"), numbers[0]);
    assert!(bench.change_of("region") > numbers[1]);
    let last = bench.settings().expect("some settings").changes;
    // Runs may have stored values for the old numbers.
    assert!(bench.remove("code", "orders").expect("deleted").changed);
    bench.advance(1);
    bench.store("orders", first).expect("created again");
    assert!(bench.change_of("cursor") > last);
}

#[test]
fn secret_stays_when_left_out_and_goes_with_its_setting() {
    let mut bench = Bench::new();
    bench.apply(DOCUMENT);
    add_seal(&mut bench, 1);
    let neither = bench.store("orders", settings(&[("crm", "")]));
    assert_eq!(pointers(neither), ["/code/settings/crm"]);
    let sealed = "sealed:1:aaaa";
    bench.store("orders", with_secret(sealed)).expect("created");
    let secret = |bench: &Bench| bench.settings()?.settings.remove("crm")?.secret;
    for same in [with_secret(sealed), settings(&[("crm", "")])] {
        assert!(!bench.store("orders", same).expect("accepted").changed);
    }
    let more = settings(&[("crm", ""), ("region", "1")]);
    assert!(bench.store("orders", more).expect("accepted").changed);
    assert_eq!(secret(&bench).as_deref(), Some(sealed));
    let removed = bench.store("orders", with_secret(""));
    assert_eq!(pointers(removed), ["/code/settings/crm"]);
    let value = settings(&[("crm", "1")]);
    assert!(bench.store("orders", value).expect("accepted").changed);
    assert_eq!(secret(&bench), None);
    assert!(!format!("{:?}", bench.journal()).contains("sealed:"));
}

#[test]
fn caller_who_may_not_change_settings_cannot_test_guesses_of_a_secret() {
    let mut bench = Bench::new();
    bench.apply(DOCUMENT);
    bench.publish().expect("published");
    add_seal(&mut bench, 1);
    let (right, wrong) = ("sealed:1:aaaa", "sealed:1:bbbb");
    bench.store("orders", with_secret(right)).expect("created");
    bench.start(1).expect("started");
    let editor = caller(&["flows.write"]);
    let staging = [("staging".to_owned(), Permissions::ALL)];
    let in_staging = Scope {
        environments: Some(std::sync::Arc::new(staging.into())),
        ..editor.clone()
    };
    for scope in [editor, in_staging] {
        let mut send = |code: CodeSettings| bench.send(scope.clone(), request("orders", code));
        let rejected = send(with_secret(wrong));
        assert!(rejected.is_err());
        assert_eq!(send(with_secret(right)), rejected);
        // A file that leaves the secret out guesses nothing.
        assert!(!send(settings(&[("crm", "")])).expect("same").changed);
    }
}

#[test]
fn rotation_of_the_keys_changes_no_setting() {
    let mut bench = Bench::new();
    bench.apply(DOCUMENT);
    add_seal(&mut bench, 1);
    let stored = bench.store("orders", with_secret("sealed:1:aaaa"));
    assert!(stored.expect("created").created);
    let change = bench.change_of("crm");
    let mut resource = bench.resource("code", "orders").expect("stored");
    let Some(Spec::Code(code)) = &mut resource.spec else {
        panic!("another kind");
    };
    let crm = code.settings.get_mut("crm").expect("a setting");
    crm.secret = Some("sealed:2:bbbb".into());
    let tenant = TenantId::DEFAULT;
    let resealed = bench.ask(CatalogCommand::Reseal { tenant, resource });
    assert!(resealed.expect("accepted").changed);
    assert_eq!(bench.change_of("crm"), change);
    let same = bench.store("orders", settings(&[("crm", "")]));
    assert!(!same.expect("accepted").changed);
}

#[test]
fn archived_flow_is_never_changed_or_started_again() {
    let mut bench = Bench::new();
    let flow = bench.apply(DOCUMENT).flow;
    bench.publish().expect("published");
    bench.store("orders", settings(&[("a", "1")])).expect("set");
    let with_settings = CodeSettings {
        archived: true,
        ..settings(&[("a", "1")])
    };
    let kept = bench.store("orders", with_settings);
    assert_eq!(pointers(kept), ["/code/settings"]);
    bench.start(1).expect("started");
    // Otherwise, nobody would need the permission to stop flows.
    let active = bench.store("orders", archived());
    assert!(matches!(active, Err(Rejection::WrongStatus { .. })));
    bench.stop().expect("stopping");
    let disarmed = |activation| CatalogCommand::Disarmed { flow, activation };
    bench.ask(disarmed(1)).expect("inactive");
    assert!(bench.store("orders", archived()).expect("archived").changed);
    assert!(!bench.store("orders", archived()).expect("same").changed);
    let rejected = Err(Rejection::CodeArchived(flow));
    let [patch, publish, start, stop, delete] = commands(&Scope::open(), "orders");
    let trial = CatalogCommand::PrepareTrial(PrepareTrial {
        scope: Scope::open(),
        flow: "orders".into(),
        revision: 1,
        node: String::new(),
        calls_apis: true,
    });
    for command in [patch, publish, start, trial] {
        assert_eq!(bench.ask(command.clone()), rejected, "{command:?}");
    }
    assert_eq!(bench.apply_as(DOCUMENT, 0, "again"), rejected);
    assert_eq!(bench.store("orders", CodeSettings::default()), rejected);
    assert_eq!(bench.remove("code", "orders"), rejected);
    // This cancels what still runs.
    assert!(bench.ask(stop).is_ok());
    bench.ask(disarmed(2)).expect("inactive");
    assert!(bench.ask(delete).expect("deleted").changed);
    assert_eq!(bench.resource("code", "orders"), None);
    // A new flow with the old name begins anew.
    assert!(bench.apply(DOCUMENT).created);
    bench.publish().expect("published");
}

#[test]
fn flow_with_settings_keeps_its_name() {
    let mut bench = Bench::new();
    let unknown = Err(Rejection::FlowNotFound("orders".into()));
    let some = || settings(&[("a", "1")]);
    assert_eq!(bench.store("orders", some()), unknown);
    bench.apply(DOCUMENT);
    bench.store("orders", some()).expect("created");
    assert_eq!(pointers(bench.rename("sales")), ["/name"]);
    assert!(bench.rename("orders").is_ok());
    bench.remove("code", "orders").expect("deleted");
    assert!(bench.rename("sales").expect("renamed").changed);
}

#[test]
fn settings_of_a_private_flow_exist_only_for_its_owners() {
    let mut bench = Bench::new();
    bench.store("ada", user(&[])).expect("created");
    let private = bench.apply_for(&Scope::open(), DOCUMENT, None, &["user:ada"]);
    assert!(private.expect("created").created);
    let ada = Scope {
        actor: "user:ada".into(),
        ..caller(&["flows.write"])
    };
    let apply = |value: &str| request("orders", settings(&[("a", value)]));
    assert!(bench.send(ada, apply("1")).expect("the owner").created);
    // Other people get the same answers as for a flow that does not exist.
    let eve = caller(&["flows.write"]);
    let unknown = Err(Rejection::FlowNotFound("orders".into()));
    for value in ["1", "2"] {
        assert_eq!(bench.send(eve.clone(), apply(value)), unknown);
    }
    let create = ApplyResourceRequest {
        create_only: true,
        ..apply("1")
    };
    assert_eq!(bench.send(eve.clone(), create), unknown);
    let delete = CatalogCommand::DeleteResource {
        scope: eve,
        request: DeleteResourceRequest {
            kind: "code".into(),
            name: "orders".into(),
            request_id: "d".into(),
            expected_revision: 0,
        },
    };
    assert!(!bench.ask(delete).expect("nothing to delete").changed);
    assert!(bench.settings().is_some());
}
