//! Tests the cases in cases.txt, and the API around an evaluation.

use serde_json::{Value, json};
use tidemill_expression::{EvaluateError, Expression, Limits};

/// 2024-02-29T12:34:56.789Z
const NOW_MS: i64 = 1_709_210_096_789;

fn check(
    expression: &str,
    input: &Value,
    variables: &[(&str, &Value)],
    wanted: &str,
) -> Result<(), String> {
    let limits = Limits::default().at(NOW_MS);
    let found = Expression::parse(expression)
        .map_err(|error| error.to_string())
        .and_then(|parsed| {
            parsed
                .evaluate(input, variables, &limits)
                .map_err(|error| error.to_string())
        });
    let agrees = match (&found, wanted.strip_prefix("error ")) {
        (Err(message), Some(part)) => message.contains(part),
        (Ok(None), None) => wanted == "nothing",
        (Ok(Some(value)), None) => {
            serde_json::from_str::<Value>(wanted).is_ok_and(|wanted| wanted == *value)
        }
        _ => false,
    };
    if agrees {
        Ok(())
    } else {
        Err(format!(
            "{expression}\n   wanted {wanted}\n   found  {found:?}"
        ))
    }
}

#[test]
fn expressions_give_the_results_in_cases_txt() {
    let mut input = Value::Null;
    let mut variables: Vec<(String, Value)> = Vec::new();
    let mut failures = Vec::new();
    let mut count = 0;
    for line in include_str!("cases.txt").lines() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if let Some(json) = line.strip_prefix("input ") {
            input = serde_json::from_str(json).expect("the input is JSON");
        } else if let Some(rest) = line.strip_prefix("variable ") {
            let (name, json) = rest
                .split_once(' ')
                .expect("a variable has a name and a value");
            variables.push((
                name.to_owned(),
                serde_json::from_str(json).expect("the value is JSON"),
            ));
        } else {
            let (expression, wanted) = line.split_once("  =>  ").expect("a case has an outcome");
            let bindings: Vec<(&str, &Value)> = variables
                .iter()
                .map(|(name, value)| (&**name, value))
                .collect();
            failures.extend(check(expression.trim(), &input, &bindings, wanted).err());
            count += 1;
        }
    }
    assert!(count > 50, "only {count} cases were found");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn condition_fails_when_its_result_is_not_boolean() {
    let input = json!({"amount": 3, "missing": null});
    let limits = Limits::default();
    let condition = |source: &str| {
        Expression::parse(source)
            .expect("the condition parses")
            .evaluate_condition(&input, &[], &limits)
    };
    assert_eq!(condition("amount > 2"), Ok(true));
    assert_eq!(condition("amount > 3"), Ok(false));
    assert_eq!(
        condition("$boolean(nope)"),
        Err(EvaluateError::NotBoolean { got: "nothing" })
    );
    assert_eq!(condition("$exists(nope)"), Ok(false));
    for (source, got) in [
        ("nope > 2", "nothing"),
        ("amount", "number"),
        ("'true'", "string"),
        ("missing", "null"),
        ("[true, false]", "array"),
        ("$", "object"),
        ("$not", "function"),
    ] {
        assert_eq!(
            condition(source),
            Err(EvaluateError::NotBoolean { got }),
            "{source}"
        );
    }
}

#[test]
fn rounded_integer_is_never_returned() {
    let text = r#"{"id": 12345678901234567890123, "mass": 1.5e30, "n": 1}"#;
    let input: Value = serde_json::from_str(text).expect("the text is JSON");
    assert!(tidemill_expression::lost_integer(text.as_bytes()).is_some());
    let limits = Limits {
        input_is_rounded: true,
        ..Limits::default()
    };
    let evaluate = |source: &str| {
        let expression = Expression::parse(source).expect("the expression parses");
        expression.evaluate(&input, &[], &limits)
    };
    for source in [
        "$",
        "id",
        "{'a': [id]}",
        "'order-' & id",
        "$string($)",
        "id = id",
        "id in [id]",
    ] {
        let error = evaluate(source).expect_err(source);
        assert!(error.to_string().starts_with("TX1006"), "{source}: {error}");
    }
    assert_eq!(evaluate("n"), Ok(Some(json!(1))));
    assert_eq!(evaluate("id > 5 and id != 5"), Ok(Some(json!(true))));
    let expression = Expression::parse("mass").expect("the expression parses");
    let untouched = expression.evaluate(&input, &[], &Limits::default());
    assert_eq!(untouched, Ok(Some(json!(1.5e30))));
}

#[test]
fn time_functions_fail_when_the_limits_have_no_time() {
    for source in ["$now()", "$millis()"] {
        let expression = Expression::parse(source).expect("the expression parses");
        let error = expression
            .evaluate(&Value::Null, &[], &Limits::default())
            .expect_err(source);
        assert!(
            matches!(error, EvaluateError::Failed { code: "TX1002", .. }),
            "{error}"
        );
    }
}

#[test]
fn evaluation_stops_exactly_at_each_limit() {
    let evaluate = |source: &str, limits: &Limits| {
        Expression::parse(source)
            .expect("the expression parses")
            .evaluate(&json!({"a": "0123456789"}), &[], limits)
    };
    let output = |bytes| Limits {
        output_bytes: bytes,
        ..Limits::default()
    };
    assert!(evaluate("a", &output(13)).is_ok());
    assert_eq!(
        evaluate("a", &output(12)),
        Err(EvaluateError::OutputLimit { limit: 12 })
    );

    let depth = |depth| Limits {
        depth,
        ..Limits::default()
    };
    assert!(evaluate("(((1)))", &depth(4)).is_ok());
    assert_eq!(
        evaluate("(((1)))", &depth(3)),
        Err(EvaluateError::DepthLimit)
    );

    let steps = |steps| Limits {
        steps,
        ..Limits::default()
    };
    let needed = (0..)
        .find(|count| evaluate("$sum([1..10])", &steps(*count)).is_ok())
        .expect("some amount of fuel is enough");
    assert!(
        (10..200).contains(&needed),
        "{needed} fuel for a sum of ten numbers"
    );
    assert_eq!(
        evaluate("$sum([1..10])", &steps(needed - 1)),
        Err(EvaluateError::StepLimit { limit: needed - 1 })
    );

    let memory = |memory_bytes| Limits {
        memory_bytes,
        ..Limits::default()
    };
    assert!(evaluate("$pad(a, 100)", &memory(4_096)).is_ok());
    assert_eq!(
        evaluate("$pad(a, 2000)", &memory(4_096)),
        Err(EvaluateError::MemoryLimit { limit: 4_096 })
    );
}

#[test]
fn caller_receives_the_fuel_used_by_each_evaluation() {
    let input = json!({"a": [1, 2, 3]});
    let count = |source: &str, steps: u64| {
        let expression = Expression::parse(source).expect("the expression parses");
        let limits = Limits {
            steps,
            ..Limits::default()
        };
        let mut spent = 7;
        let ends_well = expression
            .evaluate_counted(&input, &[], &limits, &mut spent)
            .is_ok();
        (ends_well, spent - 7)
    };
    let (ends_well, needed) = count("$sum(a)", 1_000);
    assert!(ends_well && needed > 3, "{needed}");
    assert_eq!(count("$sum(a)", needed), (true, needed));
    assert_eq!(count("$sum(a)", needed - 1), (false, needed - 1));
    // A failed evaluation costs fuel too.
    assert!(!count("($sum(a); $error('no'))", 1_000).0);
    assert!(count("($sum(a); $error('no'))", 1_000).1 > needed);

    let condition = Expression::parse("$sum(a) > 5").expect("the expression parses");
    let mut spent = 0;
    for evaluations in 1..=3 {
        let holds =
            condition.evaluate_condition_counted(&input, &[], &Limits::default(), &mut spent);
        assert_eq!(holds, Ok(true));
        assert!(spent > needed * evaluations);
    }
}

#[test]
fn expression_can_be_shared_between_threads_and_printed() {
    fn shared<T: Clone + Send + Sync + 'static>(value: &T) -> T {
        value.clone()
    }
    let expression = Expression::parse("a & /b/i(\"B\").match").expect("the expression parses");
    let clone = shared(&expression);
    assert_eq!(clone.source(), expression.source());
    assert_eq!(
        format!("{clone:?}"),
        r#"Expression("a & /b/i(\"B\").match")"#
    );
    for number in 0..3 {
        let result = clone.evaluate(&json!({"a": number}), &[], &Limits::default());
        assert_eq!(result, Ok(Some(json!(format!("{number}B")))));
    }
}

#[test]
fn parse_error_has_the_position() {
    let error = Expression::parse("é & 'x' & )").expect_err("it does not parse");
    assert_eq!(error.position, 10);
    assert!(error.to_string().contains("character 10"), "{error}");
}

#[test]
fn expression_names_the_variables_that_it_does_not_define() {
    for (source, free) in [
        ("a.b[$ > 1 and $$.c]", ""),
        ("$sum($headers.n) + $x", "headers@5 x@19"),
        ("($x := 1; $x + $y)", "y@15"),
        ("$map(a, function($item, $i){$item + $i + $j})", "j@41"),
        ("a@$p.b#$i.{'p': $p, 'i': $i}", ""),
        ("$fliter(a, $boolean)", "fliter@0"),
        // The inner `$headers` is another variable. The expression still reads the outer one.
        ("($headers := $headers.a; $headers)", ""),
    ] {
        let expression = Expression::parse(source).expect("the expression parses");
        let found: Vec<String> = expression
            .free_variables()
            .map(|(name, position)| format!("{name}@{position}"))
            .collect();
        assert_eq!(found.join(" "), free, "{source}");
        assert_eq!(
            expression.mentions("headers"),
            source.contains("$headers"),
            "{source}"
        );
    }
}

#[test]
fn numbers_become_text_as_in_expressions() {
    for (json, text) in [
        ("0.1", "0.1"),
        ("0.30000000000000004", "0.3"),
        ("1798730991.123456", "1798730991.123456"),
        ("1e3", "1000"),
        ("1e21", "1e+21"),
        ("18446744073709551615", "18446744073709551615"),
        ("-5", "-5"),
    ] {
        let Ok(Value::Number(number)) = serde_json::from_str(json) else {
            panic!("{json} is a number");
        };
        assert_eq!(tidemill_expression::text_of_number(&number), text);
    }
}
