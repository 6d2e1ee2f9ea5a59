use tidemill_core::Lane;
use tidemill_types::ExecutionId;

use super::*;

const SLOW: Duration = Duration::from_millis(300);

/// A digit is a fast command of that tenant. Letters are slow commands of tenant 1, each for another execution: capitals
/// have a forecast that says so, `s` to `z` are tests, `l` to `o` and `z` have 1 MiB, `p` has 100 KB, and `k` may not be rejected.
/// The number is that of its arrival.
impl Command for (char, usize) {
    fn about(&self) -> Option<(TenantId, Subject)> {
        let tenant = TenantId(self.0.to_digit(10).unwrap_or(1));
        Some((tenant, Subject::Execution(ExecutionId([self.0 as u8; 16]))))
    }

    fn bytes(&self) -> usize {
        match self.0 {
            'l'..='o' | 'z' => 1 << 20,
            'p' => 100_000,
            _ => 0,
        }
    }

    fn may_be_rejected(&self) -> bool {
        self.0 != 'k'
    }
}

fn forecast(subject: Subject) -> Forecast {
    let Subject::Execution(ExecutionId([letter, ..])) = subject else {
        panic!("all commands name executions");
    };
    Forecast {
        is_test: letter.to_ascii_lowercase() >= b's',
        is_slow: letter.is_ascii_uppercase(),
    }
}

/// Returns the order of the decided commands, with `.` for a pause of the leader. One of `later` arrives in each turn.
/// Checks that each command is decided or rejected, and that those of a subject keep their order.
fn order(first: &str, later: &str) -> String {
    let mut now = Instant::now();
    let (mut rests, mut queue) = (Rests::new(now), CommandQueue::default());
    let (mut arrivals, mut later) = (first.to_owned(), later.chars());
    let (mut order, mut latest) = (String::new(), BTreeMap::new());
    let (mut arrived, mut answered) = (0, 0);
    loop {
        for letter in arrivals.chars() {
            arrived += 1;
            let (tenant, _) = (letter, 0).about().expect("a tenant");
            queue.push(Lane::Progress(tenant), (letter, arrived));
        }
        arrivals = later.next().into_iter().collect();
        let command = rests.pop(&mut queue, forecast, now);
        match (command, rests.next_end()) {
            (Some(('0'..='9', _)), _) => now += SLOW / 3,
            (Some(_), _) => {
                now += SLOW;
                rests.begin(SLOW, forecast, now);
            }
            (None, Some(end)) => now = end,
            (None, None) => break,
        }
        if let Some((letter, number)) = command {
            assert!(
                latest.insert(letter, number) < Some(number),
                "{order}{letter}"
            );
            answered += 1;
        }
        order.push(command.map_or('.', |(letter, _)| letter));
        queue.pass_turn();
        answered += rests.end_turn(now).len();
    }
    assert_eq!(arrived, answered, "{order}");
    order
}

#[test]
fn others_get_as_much_time_as_a_slow_command_has_taken() {
    assert_eq!(order("aaa1", "111"), "a1111a.a", "also in the same tenant");
}

#[test]
fn fast_commands_of_a_slow_tenant_wait_for_one_turn_of_each_class() {
    let order = order("abcdabcdabcdabcd1", "2").replace(['.', '2'], "");
    assert_eq!(order, "abcda1bcdabcdabcd");
}

#[test]
fn tenant_with_many_slow_executions_rests_only_for_other_tenants() {
    assert_eq!(order("abcdef", ""), "abcdef");
    assert_eq!(order("abcdef", "2").replace('2', ""), "abcd.e.f");
}

#[test]
fn production_waits_for_only_one_of_many_slow_subjects() {
    assert_eq!(order("ABCD1", ""), "A1.B.C.D", "large executions");
    assert_eq!(order("lmno1", ""), "l1.m.n.o", "large messages");
    assert_eq!(order("stuv1", ""), "s1.t.u.v", "anything in tests");
}

#[test]
fn slow_commands_of_production_take_turns_with_all_tests_together() {
    assert_eq!(order("STUVWAA", "").replace('.', ""), "STAUAVW");
}

#[test]
fn class_that_waits_for_long_gives_up_its_places_in_the_mailbox() {
    let decided = |letter: &str| order(&letter.repeat(1_000), "").matches(letter).count();
    // Four are decided in the first two seconds.
    assert_eq!(decided("S"), 4 + KEPT_MAX);
    assert_eq!(decided("l"), 4 + 8, "8 MiB");
    assert_eq!(decided("k"), 1_000);
    assert!(order(&("S".repeat(1_000) + "T"), "").contains('T'));
}

#[test]
fn no_command_is_lost_or_overtakes_one_of_its_subject() {
    let letters: Vec<char> = "112abcdefklmABstST".chars().collect();
    let mut state = 1_u32;
    let mut draw = |count| -> String {
        let letter = |_| {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            letters[(state >> 16) as usize % letters.len()]
        };
        (0..count).map(letter).collect()
    };
    for count in (1..100).chain([2 * MAILBOX_COMMANDS_MAX]) {
        order(&draw(count), &draw(300));
    }
}

#[test]
fn large_command_rests_only_after_a_slow_one_of_its_size_and_tier() {
    assert_eq!(order("zzl", ""), "zl.z");
    assert_eq!(order("llp", ""), "lp.l");
}

#[test]
fn size_of_a_slow_command_is_forgotten_while_other_commands_stay_slow() {
    let begun = Instant::now();
    let (mut rests, mut queue) = (Rests::new(begun), CommandQueue::default());
    let mut must_rest = |letter, seconds| {
        let now = begun + Duration::from_secs(seconds);
        queue.push(Lane::Progress(TenantId(1)), (letter, 0));
        let must_rest = rests.pop(&mut queue, forecast, now).is_none();
        if !must_rest {
            rests.begin(SLOW, forecast, now);
        }
        rests.end_turn(now);
        must_rest
    };
    assert!(!must_rest('l', 0) && !must_rest('a', 30) && !must_rest('a', 60));
    assert!(!must_rest('m', 60));
    assert!(!must_rest('a', 119) && must_rest('n', 119));
}
