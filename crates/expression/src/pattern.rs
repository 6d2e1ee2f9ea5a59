//! Regular expressions whose matching time has a limit. JavaScript's syntax is translated where the `regex` crates
//! differ. Patterns that need backtracking (look-around and back-references) are rejected when the source is parsed.
//!
//! A pattern becomes a finite automaton, which reads each byte once. If the automaton would be too large, the search
//! simulates its states instead. The simulation costs more fuel for each byte, in proportion to the number of states.
//! The choice between the two depends only on the pattern and is made when the source is parsed, so the same search
//! always costs the same fuel.

use regex_automata::dfa::{Automaton, StartKind, dense, onepass};
use regex_automata::nfa::thompson::{self, NFA, WhichCaptures, pikevm::PikeVM};
use regex_automata::util::{captures::Captures, syntax};
use regex_automata::{Anchored, Input, MatchKind};

use crate::error::{EvaluateError, ParseError};
use crate::limits::{REGEX_BYTES_MAX, REGEX_BYTES_TOTAL_MAX};

/// Bytes of text that an automaton scans for one unit of fuel.
const SCAN_BYTES_PER_FUEL: usize = 32;
/// Number of states that the simulation processes for one unit of fuel.
const STATES_PER_FUEL: usize = 4;
/// Copying the positions of this number of groups takes about as long as processing a state.
const GROUPS_PER_STATE: usize = 32;
/// Allocating the positions of all groups takes about as long as copying them for this number of bytes.
const SETUP_BYTES: usize = 16;
/// Number of bytes that an automaton scans before it charges for them.
const SCAN_BYTES: usize = 1024;
/// Assumed size of a character class that compiles slowly, in bytes. Each one can take a few milliseconds.
const SLOW_CLASS_BYTES: usize = 64 * 1024;

/// Stands for the time that even the smallest pattern takes to compile, in the budget of many sources.
const PATTERN_BYTES: usize = 2 * 1024;

type Pay<'p> = dyn FnMut(u64) -> Result<(), EvaluateError> + 'p;
type Dfa = dense::DFA<Vec<u32>>;

#[derive(Debug)]
pub(crate) struct Pattern {
    /// The first automaton finds the end of a match. The second one searches backwards from there for the start.
    automata: Option<Box<(Dfa, Dfa)>>,
    /// Finds the groups of a match, if a single pass over its bytes is enough.
    groups: Option<onepass::DFA>,
    simulation: PikeVM,
}

/// A match. Offsets are in bytes.
pub(crate) struct Match {
    pub start: usize,
    pub end: usize,
    /// A group is `None` if it did not take part in the match.
    pub groups: Vec<Option<(usize, usize)>>,
}

impl Pattern {
    /// Compiles `source`, and subtracts its size from `bytes_left`.
    pub fn compile(
        source: &str,
        flags: &str,
        position: usize,
        bytes_left: &mut usize,
    ) -> Result<Self, ParseError> {
        let reject = |reason: String| {
            let message = format!("TX0005: the regular expression is not supported: {reason}");
            ParseError::new(position, message)
        };
        let spend_of_all = |bytes: usize| {
            crate::budget::spend_regex(bytes).map_err(|max| {
                reject(format!(
                    "those of the whole document weigh more than {max} bytes once compiled: use fewer or simpler ones"
                ))
            })
        };
        spend_of_all(PATTERN_BYTES)?;
        let mut spend = |bytes: usize| {
            spend_of_all(bytes)?;
            *bytes_left = bytes_left.checked_sub(bytes).ok_or_else(|| {
                reject(format!(
                    "all of them together weigh more than {REGEX_BYTES_TOTAL_MAX} bytes once compiled"
                ))
            })?;
            Ok(())
        };
        let ignores_case = flags.contains('i');
        let (translated, slow_classes) = translate(source, ignores_case);
        spend(source.len() + slow_classes * SLOW_CLASS_BYTES)?;
        // Only new documents have this budget. A stored flow that no longer compiles would stop its partition.
        spend_of_all(hidden_slow_classes(source, ignores_case) * SLOW_CLASS_BYTES)?;
        let syntax = syntax::Config::new()
            .case_insensitive(ignores_case)
            .multi_line(flags.contains('m'))
            // As in JavaScript, `\r` ends a line too.
            .crlf(true)
            .nest_limit(64);
        let tree =
            syntax::parse_with(&translated, &syntax).map_err(|error| reject(error.to_string()))?;
        // The attempt has taken time too.
        let too_large = || {
            let error = spend_of_all(REGEX_BYTES_MAX).err();
            error.unwrap_or_else(|| reject("it is too large once compiled".to_owned()))
        };
        let compile = |config: thompson::Config| {
            thompson::Compiler::new()
                .configure(config.nfa_size_limit(Some(REGEX_BYTES_MAX)))
                .build_from_hir(&tree)
                .map_err(|_| too_large())
        };
        let forward = compile(thompson::Config::new())?;
        let backward = compile(
            thompson::Config::new()
                .reverse(true)
                .which_captures(WhichCaptures::None),
        )?;
        let automata = automaton(&forward, StartKind::Unanchored, MatchKind::LeftmostFirst)
            .zip(automaton(&backward, StartKind::Anchored, MatchKind::All));
        // Even an automaton that turns out to be too large takes time to build, so it is charged like a large one.
        spend(forward.memory_usage())?;
        spend(
            automata
                .as_ref()
                .map_or(REGEX_BYTES_MAX, |(forward, backward)| {
                    forward.memory_usage() + backward.memory_usage()
                }),
        )?;
        let groups = onepass::DFA::builder()
            .configure(onepass::Config::new().size_limit(Some(REGEX_BYTES_MAX / 8)))
            .build_from_nfa(forward.clone())
            .ok()
            .filter(|_| forward.group_info().all_group_len() > 1);
        Ok(Self {
            automata: automata.map(Box::new),
            groups,
            simulation: PikeVM::new_from_nfa(forward).map_err(|_| too_large())?,
        })
    }

    /// Returns the first match at or after `from`. Calls `pay` with the fuel for each part of the work.
    pub fn find(
        &self,
        text: &str,
        from: usize,
        pay: &mut Pay<'_>,
    ) -> Result<Option<Match>, EvaluateError> {
        let input = Input::new(text).range(from..);
        let Some(automata) = &self.automata else {
            return self.simulate(&input, pay);
        };
        let (forward, backward) = &**automata;
        let Some(end) = scan(forward, &input, pay)? else {
            return Ok(None);
        };
        let start = scan_back(backward, &input.clone().range(from..end), pay)?;
        let span = Input::new(text).range(start..end).anchored(Anchored::Yes);
        if self.simulation.get_nfa().group_info().all_group_len() == 1 {
            return Ok(Some(Match {
                start,
                end,
                groups: Vec::new(),
            }));
        }
        let Some(groups) = &self.groups else {
            return self.simulate(&span, pay);
        };
        pay((4 + (end - start) / (SCAN_BYTES_PER_FUEL / 4)) as u64)?;
        let mut captures = groups.create_captures();
        groups
            .try_search(&mut groups.create_cache(), &span, &mut captures)
            .expect("a one-pass automaton supports anchored searches");
        Ok(found(&captures))
    }

    fn simulate(
        &self,
        input: &Input<'_>,
        pay: &mut Pay<'_>,
    ) -> Result<Option<Match>, EvaluateError> {
        let states = self.simulation.get_nfa().states().len();
        let bytes = input.get_span().len() + 1;
        pay((states.saturating_mul(bytes) / STATES_PER_FUEL + bytes) as u64)?;
        // Each state has its own positions of all groups. With 1,000 groups, they need more than 60 MB.
        let groups = self.simulation.get_nfa().group_info().all_group_len();
        let copies = states * (groups / GROUPS_PER_STATE);
        pay((copies.saturating_mul(bytes + SETUP_BYTES) / STATES_PER_FUEL) as u64)?;
        let mut captures = self.simulation.create_captures();
        let mut cache = self.simulation.create_cache();
        self.simulation.search(&mut cache, input, &mut captures);
        Ok(found(&captures))
    }
}

fn found(captures: &Captures) -> Option<Match> {
    let whole = captures.get_match()?;
    let groups = captures.iter().skip(1);
    Some(Match {
        start: whole.start(),
        end: whole.end(),
        groups: groups
            .map(|group| group.map(|span| (span.start, span.end)))
            .collect(),
    })
}

fn automaton(nfa: &NFA, start: StartKind, kind: MatchKind) -> Option<Dfa> {
    let config = dense::Config::new()
        .start_kind(start)
        .match_kind(kind)
        .dfa_size_limit(Some(REGEX_BYTES_MAX))
        .determinize_size_limit(Some(REGEX_BYTES_MAX));
    dense::Builder::new()
        .configure(config)
        .build_from_nfa(nfa)
        .ok()
}

/// Returns the end of the first match.
fn scan(dfa: &Dfa, input: &Input<'_>, pay: &mut Pay<'_>) -> Result<Option<usize>, EvaluateError> {
    let mut state = dfa
        .start_state_forward(input)
        .expect("the automaton supports unanchored searches");
    let mut end = None;
    let mut unpaid = SCAN_BYTES_PER_FUEL;
    for at in input.start()..input.end() {
        state = dfa.next_state(state, input.haystack()[at]);
        if dfa.is_special_state(state) {
            // The automaton reports a match one byte after its end.
            if dfa.is_match_state(state) {
                end = Some(at);
            } else if dfa.is_dead_state(state) {
                pay((unpaid / SCAN_BYTES_PER_FUEL) as u64)?;
                return Ok(end);
            }
        }
        unpaid += 1;
        if unpaid >= SCAN_BYTES {
            pay((SCAN_BYTES / SCAN_BYTES_PER_FUEL) as u64)?;
            unpaid = 0;
        }
    }
    pay((unpaid / SCAN_BYTES_PER_FUEL) as u64)?;
    if dfa.is_match_state(dfa.next_eoi_state(state)) {
        end = Some(input.end());
    }
    Ok(end)
}

/// Returns the start of the match that ends at the end of `input`.
fn scan_back(dfa: &Dfa, input: &Input<'_>, pay: &mut Pay<'_>) -> Result<usize, EvaluateError> {
    let input = input.clone().anchored(Anchored::Yes);
    let mut state = dfa
        .start_state_reverse(&input)
        .expect("the automaton supports anchored searches");
    let mut start = input.end();
    let (haystack, mut at) = (input.haystack(), input.end());
    while at > input.start() {
        at -= 1;
        state = dfa.next_state(state, haystack[at]);
        if dfa.is_match_state(state) {
            start = at + 1;
        } else if dfa.is_dead_state(state) {
            break;
        }
    }
    pay(((input.end() - at) / SCAN_BYTES_PER_FUEL) as u64)?;
    if !dfa.is_dead_state(state) {
        state = match input.start().checked_sub(1) {
            Some(before) => dfa.next_state(state, haystack[before]),
            None => dfa.next_eoi_state(state),
        };
        if dfa.is_match_state(state) {
            start = input.start();
        }
    }
    Ok(start)
}

/// Returns at most how many slow classes [`translate`] misses, because the `regex` crates accept more than JavaScript.
fn hidden_slow_classes(source: &str, ignores_case: bool) -> usize {
    let has_inner_flag = |start: &str, flag: char| {
        source.split(start).skip(1).any(|rest| {
            let mut flags = rest.chars().take_while(char::is_ascii_alphabetic);
            flags.any(|found| found == flag)
        })
    };
    // After the flag `x`, spaces and comments may stand between `(` and `?`.
    let is_verbose = has_inner_flag("(?", 'x');
    let start = if is_verbose { "?" } else { "(?" };
    if !ignores_case && !has_inner_flag(start, 'i') {
        return 0;
    }
    let count = |mark: &str| source.matches(mark).count();
    // A `]` at the start of a class or in a comment does not end the class. Any class or set operation may then be slow.
    if is_verbose || source.contains("[]") || source.contains("[^]") {
        ["[", "--", "&&", "~~"].into_iter().map(count).sum()
    } else if ignores_case {
        0
    } else {
        translate(source, true).1.min(count("["))
    }
}

/// Translates JavaScript's syntax: `\d`, `\w` and `\b` mean ASCII, and character classes have no nesting and no set
/// operations. Also counts the classes that compile slowly: Unicode classes, and large classes that ignore case.
fn translate(source: &str, ignores_case: bool) -> (String, usize) {
    let mut result = String::with_capacity(source.len());
    let mut characters = source.chars().peekable();
    let mut in_class = false;
    let mut slow = 0;
    let is_set = |escaped: Option<char>| escaped.is_some_and(|one| "dDsSwW".contains(one));
    let mut was_set = false;
    while let Some(character) = characters.next() {
        let follows_set = std::mem::take(&mut was_set);
        match character {
            '\\' => {
                let escaped = characters.next();
                was_set = is_set(escaped);
                slow += match escaped {
                    Some('p' | 'P') => 1,
                    Some('D' | 'W' | 'S' | 'u' | 'x' | 'U') => {
                        usize::from(in_class && ignores_case)
                    }
                    _ => 0,
                };
                match escaped {
                    Some('d') if in_class => result.push_str("0-9"),
                    Some('d') => result.push_str("[0-9]"),
                    Some('D') => result.push_str("[^0-9]"),
                    Some('w') if in_class => result.push_str("0-9A-Za-z_"),
                    Some('w') => result.push_str("[0-9A-Za-z_]"),
                    Some('W') => result.push_str("[^0-9A-Za-z_]"),
                    Some('b') if in_class => result.push_str("\\x08"),
                    Some('b') => result.push_str("(?-u:\\b)"),
                    Some(other @ ('<' | '>')) => result.push(other),
                    Some(other) => {
                        result.push('\\');
                        result.push(other);
                    }
                    None => result.push('\\'),
                }
            }
            '[' if in_class => result.push_str("\\["),
            '[' => {
                in_class = true;
                result.push('[');
                if characters.peek() == Some(&'^') {
                    characters.next();
                    result.push('^');
                }
            }
            ']' => {
                in_class = false;
                result.push(']');
            }
            '&' | '~' if in_class => {
                result.push('\\');
                result.push(character);
            }
            '-' if in_class => {
                let mut ahead = characters.clone();
                // A set such as `\d` is never an end of a range.
                let is_literal = match ahead.next() {
                    Some('\\') => is_set(ahead.next()),
                    next => next == Some('-'),
                };
                result.push_str(if is_literal || follows_set {
                    "\\-"
                } else {
                    "-"
                });
            }
            other => {
                slow += usize::from(in_class && ignores_case && !other.is_ascii());
                result.push(other);
            }
        }
    }
    (result, slow)
}
