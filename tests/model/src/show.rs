//! Formats counterexamples for humans.

use std::fmt::Write as _;

use redlock_locks::lock::{AcquireVerdict, ExtendVerdict, ReleaseVerdict};
use stateright::Path;

use crate::action::{Action, Request};
use crate::outcomes::Reply;
use crate::rounds::Verdict;
use crate::state::State;

/// Formats a history with one line per action, followed by the resulting state.
pub(crate) fn history(path: Path<State, Action>, primaries: usize) -> String {
    let steps = path.into_vec();
    let mut text = String::new();
    for (number, pair) in steps.windows(2).enumerate() {
        let ((_, action), (state, _)) = (&pair[0], &pair[1]);
        let action = action.as_ref().map_or_default(words);
        writeln!(text, "{:3}  {action:64}  {}", number + 1, format_state(state, primaries))
            .expect("writing to a String cannot fail");
    }
    text
}

fn primary(index: usize) -> char {
    ['A', 'B', 'C', 'D'][index]
}

fn client(attempt: usize) -> char {
    ['x', 'y', 'z'][attempt]
}

fn words(action: &Action) -> String {
    match action {
        Action::Begin(attempt) => format!("{} requests the lock", client(*attempt)),
        Action::Run(index, attempt, request) => {
            let request = match request {
                Request::Set => "SET",
                Request::SetAlone => "SET (the fencing raise fails)",
                Request::TakeOver => "take-over",
                Request::Raise => "raise",
                Request::Withdraw => "withdrawal",
                Request::Extend => "extension",
                Request::Release => "release",
            };
            format!("{} runs {}'s {request}", primary(*index), client(*attempt))
        }
        Action::Receive(attempt, decision) => {
            let replies =
                decision.replies.iter().enumerate().filter_map(|(index, replies)| Some((index, shown(*replies)?)));
            let replies: Vec<_> = replies.map(|(index, replies)| format!("{} {replies}", primary(index))).collect();
            format!("{} receives {}: {}", client(*attempt), replies.join(", "), verdict(&decision.verdict))
        }
        Action::Extend(attempt) => format!("{} requests an extension", client(*attempt)),
        Action::Release(attempt) => format!("{} requests a release", client(*attempt)),
        Action::Tick => "a tick passes".to_owned(),
        Action::Expire(index) => format!("the record on {} expires", primary(*index)),
        Action::LoseData(index) => format!("{} loses its data", primary(*index)),
    }
}

fn shown(replies: Reply) -> Option<String> {
    Some(match replies {
        Reply::Nothing => return None,
        Reply::Silence => "nothing".to_owned(),
        Reply::Unsent => "was never asked".to_owned(),
        Reply::Yes => "yes".to_owned(),
        Reply::No => "no record".to_owned(),
        Reply::Held(attempt) => format!("has {}'s", client(attempt.into())),
    })
}

fn verdict(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Granted { number: None, .. } => "granted".to_owned(),
        Verdict::Granted { number: Some(number), .. } => format!("granted with {number}"),
        Verdict::Lost(verdict, _) => match verdict {
            AcquireVerdict::TooLate => "too late",
            AcquireVerdict::Held => "held",
            AcquireVerdict::Split => "split",
            AcquireVerdict::Abandoned => "granted, but its client has left",
            _ => "no quorum",
        }
        .to_owned(),
        Verdict::TakeOver(_, found) => {
            let where_found: Vec<_> = found.iter().map(|(node, _)| primary(node.index()).to_string()).collect();
            format!("takes over on {}", where_found.join(", "))
        }
        Verdict::Raise(_, number, _) => format!("raises {number}"),
        Verdict::Extend(ExtendVerdict::Extended) => "extended".to_owned(),
        Verdict::Extend(ExtendVerdict::Lost) => "lost".to_owned(),
        Verdict::Release(ReleaseVerdict::Released) => "1".to_owned(),
        Verdict::Release(ReleaseVerdict::NotHeld) => "0".to_owned(),
        Verdict::Extend(ExtendVerdict::NoQuorum) | Verdict::Release(ReleaseVerdict::NoQuorum) => "no quorum".to_owned(),
    }
}

/// Formats a state: each primary's record with its minimum lifetime, its counter and its quarantine, then each holder
/// with its remaining validity.
fn format_state(state: &State, primaries: usize) -> String {
    let mut text = String::new();
    for (index, one) in state.primaries[..primaries].iter().enumerate() {
        let record =
            one.record.map_or("-".to_owned(), |record| format!("{}{}", client(record.attempt.into()), record.left));
        let counter = one.counter.map_or(String::new(), |counter| format!(" #{counter}"));
        let quarantine = if one.quarantine > 0 { format!(" (quarantined {})", one.quarantine) } else { String::new() };
        write!(text, "{}:{record}{counter}{quarantine} ", primary(index)).expect("writing to a String cannot fail");
    }
    for (attempt, its) in state.attempts.iter().enumerate().filter(|(_, its)| its.certain > 0) {
        write!(text, "| {} holds, for {} ", client(attempt), its.certain).expect("writing to a String cannot fail");
    }
    text.trim_end().to_owned()
}
