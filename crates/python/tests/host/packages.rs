//! Files share the memory of imported packages, but each one gets what Python would import for it.

use super::*;

fn workshop() -> Workshop {
    let mut workshop = Workshop::new();
    let package = "import os\nMODE = os.environ.get('MODE', 'live')\nIMPORTER = os.getpid()";
    workshop.install(&[
        ("lib.py", package),
        ("patch.py", "import lib\nlib.MODE = 'patched'"),
        ("opens.py", "import os\nPIPE = os.pipe()"),
        ("writes.py", "open('cache', 'w').close()"),
        ("fails.py", "raise ValueError('no licence')"),
    ]);
    workshop
}

/// Returns the mode of the package in a file that begins with these lines, and the process that has imported it.
async fn imported(workshop: &Workshop, group: &str, top: &str) -> (Value, Value) {
    let source =
        format!("{top}\ndef workflow(settings): return [lib.MODE, lib.IMPORTER] # {group}");
    let code = Code {
        group: group.into(),
        ..code(&source)
    };
    let found = data(&workshop.run(&code, Value::Null).await);
    (found[0].clone(), found[1].clone())
}

#[tokio::test]
async fn other_files_do_not_change_what_a_file_imports() {
    let workshop = workshop();
    for (top, mode) in [
        ("import lib, patch", "patched"),
        ("import lib", "live"),
        ("import os\nos.environ['MODE'] = 'test'\nimport lib", "test"),
    ] {
        assert_eq!(imported(&workshop, "", top).await.0, mode, "{top}");
    }
}

#[tokio::test]
async fn packages_are_shared_only_in_a_group_and_without_files() {
    let workshop = workshop();
    let importer = async |group, top| imported(&workshop, group, top).await.1;
    let first = importer("", "import lib").await;
    assert_eq!(importer("", "import json\nimport lib\nA = 1").await, first);
    assert_ne!(importer("staging", "import lib").await, first);
    for [one, other] in [
        ["import lib, opens", "import lib, opens\n"],
        ["import lib, writes", "import lib, writes\n"],
    ] {
        assert_ne!(importer("", one).await, importer("", other).await);
    }
}

#[tokio::test]
async fn error_of_a_package_is_reported_with_its_line() {
    let code = code("import lib\nimport fails\ndef workflow(settings): return 1");
    let report = workshop().run(&code, Value::Null).await;
    let expected = ("PYTHON_LOAD", "signup.py:2: ValueError: no licence");
    assert_eq!(failure(&report), expected);
}

#[tokio::test]
async fn full_disk_before_the_file_is_loaded_is_not_the_fault_of_the_code() {
    // The runner imports this package. Then the disk has room for the folder of a process, but for nothing in it.
    let full = r#"
import errno, os

def mkdir(path, mode, create=os.mkdir):
    if os.path.basename(path) == "files":
        raise OSError(errno.ENOSPC, "No space left on device")
    create(path, mode)

os.mkdir = mkdir
"#;
    let mut workshop = Workshop::new();
    workshop.install(&[("full.py", full)]);
    let code = code("import full\ndef workflow(settings): return 1");
    let report = workshop.run(&code, Value::Null).await;
    let (kind, message) = failure(&report);
    assert_eq!(kind, "PYTHON_LOST", "{message}");
}

#[tokio::test]
async fn package_that_breaks_the_start_of_python_fails_the_check_with_its_name() {
    for (statement, reason) in [
        ("os._exit(3)", "ended without a message"),
        ("os.write(2, b'no licence'); os._exit(0)", "no licence"),
        ("os.write(0, b'welcome to our package')", "into the socket"),
    ] {
        let mut workshop = Workshop::new();
        let line = format!("import os; {statement}");
        workshop.install(&[("broken.pth", line.as_str())]);
        let code = code("def workflow(settings): return 1");
        let loaded = workshop.host.load(&workshop.environment, &code, 512).await;
        let failure = loaded.expect_err("Python does not start");
        // A check waits and tries again only after `PYTHON_LOST`.
        assert_eq!(failure.code, "PYTHON_ENVIRONMENT", "{failure:?}");
        assert!(failure.is_temporary, "{failure:?}");
        assert!(failure.message.contains(reason), "{failure:?}");
        assert!(failure.message.ends_with("broken.pth"), "{failure:?}");
    }
}
