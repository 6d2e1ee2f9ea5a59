//! In debug builds, every evaluation checks that it pays enough fuel for the data that it reads. This test calls every
//! function and operator with large arguments, so that the check covers all of them.

mod calls;

use tidemill_expression::{Expression, Limits};

#[test]
fn every_function_pays_fuel_for_its_work() {
    let input = calls::input();
    let limits = Limits::transform().at(0);
    for call in calls::all() {
        let expression = Expression::parse(call).unwrap_or_else(|error| panic!("{call}: {error}"));
        let mut fuel = 0;
        let result = expression.evaluate_counted(&input, &[], &limits, &mut fuel);
        match result {
            Err(error) if !error.is_limit() && !call.starts_with("$error") => {
                panic!("{call}: {error}")
            }
            _ => {}
        }
        println!("{fuel:>9} fuel  {call}");
    }
}

#[test]
fn early_match_pays_only_for_the_beginning_of_the_text() {
    let input = serde_json::json!({ "s": "a".repeat(1_000_000) });
    let limits = Limits::transform().at(0);
    for call in ["$contains(s, /a/)", "/a/(s).next().start"] {
        let expression = Expression::parse(call).expect("an expression");
        let mut fuel = 0;
        let result = expression.evaluate_counted(&input, &[], &limits, &mut fuel);
        assert!(result.is_ok() && fuel < 1_000, "{call}: {fuel}");
    }
}

#[test]
fn digits_of_a_huge_double_cost_fuel() {
    let (input, limits) = (calls::input(), Limits::transform().at(0));
    let [small, huge] = ["$formatInteger(1, '0')", "$formatInteger(1e300, '0')"].map(|call| {
        let expression = Expression::parse(call).expect("an expression");
        let mut fuel = 0;
        let result = expression.evaluate_counted(&input, &[], &limits, &mut fuel);
        assert!(result.is_ok(), "{call}");
        fuel
    });
    assert!(huge > small + 590, "{small} and {huge}");
}

#[test]
fn long_names_of_variables_in_a_path_cost_fuel() {
    let (input, limits) = (calls::input(), Limits::transform().at(0));
    let [short, long] = [1, 6_400].map(|length| {
        let name = "v".repeat(length);
        let source = format!("[1..100].$[true]#${name}a#${name}b");
        let expression = Expression::parse(&source).expect("an expression");
        let mut fuel = 0;
        let result = expression.evaluate_counted(&input, &[], &limits, &mut fuel);
        assert!(result.is_ok(), "{length}");
        fuel
    });
    assert!(long > short + 1_000, "{short} and {long}");
}
