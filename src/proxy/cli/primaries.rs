//! `redlock-proxy primaries`: shows the state of the primaries, and whether it is safe to restart another one.
//!
//! It is meant for rolling restarts: restart one primary without its data, run `redlock-proxy primaries --wait 5m`,
//! restart the next. A restarted primary does not vote until it has been refilled or its locks have expired, and
//! restarting another one before then can lose the quorum.
//!
//! The proxy notices a failure only at its next probe, every `probe_interval_ms`. So `--wait` succeeds only after the
//! set has been healthy for a while.
//!
//! `redlock-proxy primaries apply` has the proxy change the membership step by step, until the members of the set are
//! the configured primaries. `redlock-proxy primaries begin` shows the proxy's plan for starting a set that is stuck
//! or, with `--now`, for ending a set's wait, and confirms it. Both are safe to interrupt: progress is stored on the
//! primaries, and the next run resumes from there.

use std::io::{
    Write as _, {self},
};
use std::time::{Duration, Instant};
use std::{env, fmt};

use redlock_core::members::BEGIN_NOW;
use redlock_locks::set::health::{Cause, Obstacle, RestartWait};
use redlock_resp::{Answer, info_field};
use tokio::time::sleep;

use super::args::{ACCEPTABLE, PrimariesAction, PrimariesArgs};
use super::failover::Proxies;
use super::proxy::{Fields, Proxy, duration, not_a_proxy, printable, table, with_proxies};
use super::{Exit, log, print};
use crate::config::{Address, Endpoint};
use crate::limits::PING_TIMEOUT;

/// It lacks the prefix `REDLOCK_PROXY_`, under which a proxy rejects unknown names.
const ACCEPT_VARIABLE: &str = "REDLOCK_ACCEPT";
/// Interval between the requests of `primaries apply`.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long `primaries apply` retries while the proxy reports that the membership change is blocked. That can be
/// transient, just after another membership change or a lost connection to a primary.
const BLOCKED_FOR: Duration = Duration::from_secs(5);
/// How often `primaries apply` reports that it is still waiting.
const REMIND_AFTER: Duration = Duration::from_secs(30);
/// Timeout for one `RPRIMARIES APPLY` or `RPRIMARIES BEGIN` request, for which the proxy makes several round trips to
/// the primaries.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);
/// A check reads all keys, and may have to wait for another that does. This suffices for millions, and grows during `--wait`.
const CHECK_TIMEOUT: Duration = Duration::from_secs(120);
const LIVENESS_INTERVAL: Duration = Duration::from_secs(2);
/// A busy proxy may miss one.
const LIVENESS_TRIES: u32 = 3;

/// Runs `redlock-proxy primaries`. Without the action `apply` or `begin`, it prints the state of the primaries, and
/// exits with 0 if one of them can be restarted without losing the quorum, and with 1 if not.
pub(super) fn run(args: &PrimariesArgs) -> Exit {
    match &args.action {
        Some(PrimariesAction::Apply { proxies, without }) => {
            with_proxies(proxies, async |proxies| apply(proxies.choose().await, without).await)
        }
        Some(PrimariesAction::Begin { proxies, now, yes }) => {
            let words: &[&str] = if *now { &["BEGIN", "NOW"] } else { &["BEGIN"] };
            with_proxies(proxies, async |proxies| begin(proxies.choose().await, words, *yes).await)
        }
        Some(PrimariesAction::LowerMaxTtl(proxies)) => {
            with_proxies(proxies, async |proxies| lower_max_ttl(proxies.choose().await).await)
        }
        None => match accepted_causes(args) {
            Ok(accepted) => with_proxies(&args.proxies, async |proxies| Ok(watch(args, &accepted, proxies).await)),
            Err(error) => {
                log(error);
                Exit::Usage
            }
        },
    }
}

/// Returns the causes in `--accept` and in its variable.
fn accepted_causes(args: &PrimariesArgs) -> Result<Vec<String>, String> {
    let variable = env::var_os(ACCEPT_VARIABLE).unwrap_or_default().to_string_lossy().into_owned();
    let causes = variable.split(',').map(str::trim).filter(|cause| !cause.is_empty());
    match causes.clone().find(|cause| !ACCEPTABLE.contains(cause)) {
        Some(cause) => Err(format!("{ACCEPT_VARIABLE}: {cause:?} is not one of {}", ACCEPTABLE.join(", "))),
        None => Ok(causes.map(str::to_owned).chain(args.accept.iter().cloned()).collect()),
    }
}

/// Queries the state of the primaries and prints it. With `--wait`, first polls until it has been safe to restart a
/// primary for a while, or the wait times out.
async fn watch(args: &PrimariesArgs, accepted: &[String], proxies: &mut Proxies) -> Exit {
    let began = Instant::now();
    let mut next_line = began;
    let mut restart_wait = RestartWait::default();
    loop {
        let proxy = proxies.choose().await;
        let asked = Instant::now();
        let found = fetch_set(proxy, CHECK_TIMEOUT.max(began.elapsed())).await;
        let is_healthy_now = found.as_ref().is_ok_and(|set| set.obstacle(accepted).is_none());
        let has_stayed_healthy = restart_wait.handle_check(is_healthy_now, began.elapsed());
        let is_healthy = if args.wait.is_some() { has_stayed_healthy } else { is_healthy_now };
        if is_healthy || args.wait.is_none_or(|wait| began.elapsed() >= wait) {
            return report(&proxy.address, found, accepted, is_healthy);
        }
        if Instant::now() >= next_line {
            for primary in found.iter().flat_map(|set| &set.primaries).filter(|primary| !primary.refill.is_empty()) {
                log(format_args!("{}: {}", primary.address, primary.refill));
                // Print progress less and less often, because a wait can last a day.
                next_line = Instant::now() + (began.elapsed() / 10).max(Duration::from_secs(1));
            }
        }
        sleep(RestartWait::pause(asked.elapsed())).await;
    }
}

/// Prints the table of primaries and whether one may be restarted, and returns the exit code. `found` is the result of
/// querying the proxy at `address`. `is_healthy` is true if a restart is safe now and, with `--wait`, has been for
/// a while.
fn report(address: &Address, found: io::Result<Set>, accepted: &[String], is_healthy: bool) -> Exit {
    let set = match found {
        Ok(found) => found,
        Err(error) => {
            log(format_args!("no answer from {address}: {error}"));
            return Exit::Unavailable;
        }
    };
    print(&format!("{set}\n"));
    for ListedPrimary { address, notes, .. } in &set.primaries {
        for note in notes {
            print(&format!("{address}: {note}.\n"));
        }
    }
    if let Some(pause_ms) = set.pause_ms {
        print(&format!("If a majority loses its data, locks pause for {}.\n", duration(pause_ms)));
    }
    if !set.max_ttl_note.is_empty() {
        print(&format!("Note that {}.\n", set.max_ttl_note));
    }
    if !set.youth_note.is_empty() {
        print(&format!("This is a {}.\n", set.youth_note));
    }
    if set.is_new {
        print(&format!("A new set waits, as expected. If no lock is held, end the wait with `{BEGIN_NOW}`.\n"));
    }
    match set.obstacle(accepted) {
        None if is_healthy => {
            for obstacle in &set.obstacles {
                print(&format!("Note that {}.\n", obstacle.text));
            }
            print("The next one may be restarted.\n");
            return Exit::Done;
        }
        None => log("do not restart another one: the set has only just become healthy; wait longer"),
        Some(first @ Obstacle { cause, text }) => {
            // This one endangers locks even if nothing is restarted, so another obstacle must not hide it.
            let is_hidden = |it: &&Obstacle| matches!(it.cause, Cause::NoSync | Cause::SyncUnknown) && *it != first;
            set.obstacles.iter().filter(is_hidden).for_each(|it| print(&format!("Note that {}.\n", it.text)));
            let advice = match cause {
                Cause::FewVotes | Cause::NoAccess => String::new(),
                _ => format!(". To go ahead, add --accept {}", cause.name()),
            };
            log(format_args!("do not restart another one: {text}{advice}"));
        }
    }
    Exit::NotYet
}

/// The state of one primary, as a proxy reports it in its reply to `RPRIMARIES`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ListedPrimary {
    address: String,
    /// The address at which the primary's server currently runs, for example as reported by Sentinel. Empty if that is
    /// unknown or the same as the configured `address`.
    current_address: String,
    state: String,
    /// The remaining quarantine, or zero if there is none or it is unknown.
    quarantine: Duration,
    round_trip: Duration,
    why: String,
    /// The refill's progress, as text. Empty if none is running.
    refill: String,
    /// Whether a restart would be trusted, and any warning.
    notes: Vec<String>,
}

/// The primaries that a proxy reports, and the size of their quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Set {
    primaries: Vec<ListedPrimary>,
    quorum: usize,
    /// Whether the set waits because it is new.
    is_new: bool,
    /// For how long a majority's data loss would pause locks.
    pause_ms: Option<u64>,
    /// Empty unless the primaries store a higher `max_ttl_ms` than the proxy has.
    max_ttl_note: String,
    /// Empty unless the set is too young for the longest ttl.
    youth_note: String,
    obstacles: Vec<Obstacle>,
}

impl ListedPrimary {
    fn votes(&self) -> bool {
        self.state == "up"
    }

    /// Parses one entry of the `RPRIMARIES` reply.
    fn of(fields: Fields<'_>) -> Option<Self> {
        let (address, state) = (fields.text("address"), fields.text("state"));
        let why = if state == "up" { String::new() } else { fields.text("last_error") };
        (!address.is_empty() && !state.is_empty()).then_some(Self {
            current_address: Some(fields.text("current_address")).filter(|it| *it != address).unwrap_or_default(),
            address,
            state,
            quarantine: Duration::from_millis(fields.number("quarantine_ms").unwrap_or(0)),
            round_trip: Duration::from_micros(fields.number("rtt_us").unwrap_or(0)),
            why,
            refill: fields.text("refill"),
            notes: ["disk", "warning"].map(|name| fields.text(name)).into_iter().filter(|it| !it.is_empty()).collect(),
        })
    }
}

impl Set {
    /// Returns the first obstacle that the operator has not accepted, by a flag or in the configuration.
    fn obstacle(&self, accepted: &[String]) -> Option<&Obstacle> {
        self.obstacles
            .iter()
            .find(|Obstacle { cause, .. }| cause.forbids_restart() && !accepted.iter().any(|name| name == cause.name()))
    }
}

/// Formats the primaries as a text table, with one row for each.
impl fmt::Display for Set {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let head = ["PRIMARY", "STATE", "VOTES", "ROUND TRIP", "IN", "WHY NOT"];
        let lines = self.primaries.iter().map(|primary| {
            let votes = if primary.votes() { "yes" } else { "no" };
            let millis = primary.round_trip.as_secs_f64() * 1_000.0;
            let round_trip = if primary.votes() { format!("{millis:.1} ms") } else { "-".to_owned() };
            let left = primary.quarantine.as_millis().div_ceil(1_000);
            let at_most = if primary.refill.is_empty() { "" } else { "<= " };
            let left = if left > 0 { format!("{at_most}{left} s") } else { "-".to_owned() };
            let why = if primary.why.is_empty() { "-" } else { &primary.why };
            let why = if primary.refill.is_empty() { why.to_owned() } else { format!("{why}; {}", primary.refill) };
            let at = if primary.current_address.is_empty() { "" } else { " at " };
            [
                format!("{}{at}{}", primary.address, primary.current_address),
                primary.state.clone(),
                votes.to_owned(),
                round_trip,
                left,
                why,
            ]
        });
        f.write_str(table(head, &lines.collect::<Vec<_>>()).trim_end())
    }
}

/// Fetches the state of the primaries, and the proxy's judgement of a restart.
async fn fetch_set(endpoint: &Endpoint, time_limit: Duration) -> io::Result<Set> {
    let mut proxy = Proxy::connect(endpoint).await?;
    let checked = tokio::select! {
        checked = proxy.ask(&[b"RPRIMARIES", b"CHECK"], time_limit) => checked?,
        error = until_silent(endpoint) => return Err(error),
    };
    let Answer::Array(checked) = checked else { return Err(not_a_proxy()) };
    let obstacles = checked.iter().map(obstacle).collect::<io::Result<_>>()?;

    let Answer::Array(primaries) = proxy.ask(&[b"RPRIMARIES"], PING_TIMEOUT).await? else { return Err(not_a_proxy()) };
    let Answer::Bulk(info) = proxy.ask(&[b"INFO", b"redlock"], PING_TIMEOUT).await? else { return Err(not_a_proxy()) };
    let maps = primaries.iter().map(Fields::of).collect::<io::Result<Vec<_>>>()?;
    let pause_ms = maps.first().and_then(|first| first.number("pause_ms"));
    let max_ttl_note = maps.first().map_or_default(|first| first.text("max_ttl_note"));
    let youth_note = maps.first().map_or_default(|first| first.text("youth_note"));
    let primaries: Vec<_> = maps.into_iter().map(ListedPrimary::of).collect::<Option<_>>().ok_or_else(not_a_proxy)?;
    let quorum = info_field(&info, "quorum").and_then(|quorum| quorum.parse().ok()).ok_or_else(not_a_proxy)?;
    let is_new = info_field(&info, "set_wait") == Some("new_set");
    Ok(Set { primaries, quorum, is_new, pause_ms, max_ttl_note, youth_note, obstacles })
}

/// Returns once the proxy answers no new connection either, which tells a frozen proxy from a long check.
async fn until_silent(endpoint: &Endpoint) -> io::Error {
    let mut silences = 0;
    loop {
        sleep(LIVENESS_INTERVAL).await;
        let silence = Proxy::connect(endpoint).await.err().filter(|error| error.kind() == io::ErrorKind::TimedOut);
        silences = if silence.is_some() { silences + 1 } else { 0 };
        if let Some(error) = silence.filter(|_| silences == LIVENESS_TRIES) {
            return error;
        }
    }
}

fn obstacle(answer: &Answer) -> io::Result<Obstacle> {
    let Answer::Array(pair) = answer else { return Err(not_a_proxy()) };
    let [Answer::Bulk(name), Answer::Bulk(text), ..] = &pair[..] else { return Err(not_a_proxy()) };
    // A cause that only a newer proxy knows forbids the restart too.
    let cause = Cause::ALL.into_iter().find(|cause| name == cause.name()).unwrap_or(Cause::FewVotes);
    Ok(Obstacle { cause, text: printable(text) })
}

/// Runs `primaries apply`, which repeats `RPRIMARIES APPLY` until the members are the proxy's configured primaries
/// except those in `without`. Exits with 0 once they are, and with 1 if the change stays blocked for `BLOCKED_FOR`.
async fn apply(proxy: &Endpoint, without: &[String]) -> io::Result<Exit> {
    let mut words = vec!["APPLY"];
    words.extend(without.first().map(|_| "WITHOUT").into_iter().chain(without.iter().map(String::as_str)));
    let mut proxy = Proxy::connect(proxy).await?;
    let (mut shown, mut blocked_since) = (None::<(String, String, Instant)>, None);
    loop {
        let [state, sentence, _] = step(&mut proxy, &words).await?;
        if state == "done" {
            print(&format!("{sentence}\n"));
            return Ok(Exit::Done);
        }
        if state == "blocked" {
            if blocked_since.get_or_insert_with(Instant::now).elapsed() >= BLOCKED_FOR {
                log(sentence);
                return Ok(Exit::NotYet);
            }
        } else {
            blocked_since = None;
            // The message of a wait changes with the remaining time.
            let is_new = shown.as_ref().is_none_or(|(last_state, last_sentence, at)| {
                *last_sentence != sentence
                    && (*last_state != state || state != "waiting" || at.elapsed() >= REMIND_AFTER)
            });
            if is_new {
                print(&format!("{sentence}\n"));
                shown = Some((state, sentence, Instant::now()));
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Runs `primaries begin`, which forces a stuck set of primaries to start voting, for example when a member is
/// permanently gone. `words` are the arguments of `RPRIMARIES`. Prints the proxy's plan and prompts for confirmation,
/// unless `is_confirmed` (`--yes`) is set. Exits with 0 if the set was started or, with `--now`, grants locks already,
/// and with 1 if starting it is unnecessary, impossible or declined.
async fn begin(proxy: &Endpoint, words: &[&str], is_confirmed: bool) -> io::Result<Exit> {
    let [mut state, mut sentence, confirmation] = step(&mut Proxy::connect(proxy).await?, words).await?;
    if state == "planned" {
        print(&format!("{sentence}.\n"));
        if !is_confirmed && !confirm() {
            log("nothing was done: answer `yes`, or pass --yes");
            return Ok(Exit::NotYet);
        }
        // Reconnect: the first connection could have hit an idle timeout during the prompt.
        let confirmed = [words, &[confirmation.as_str()]].concat();
        [state, sentence, _] = step(&mut Proxy::connect(proxy).await?, &confirmed).await?;
    }
    if state != "begun" && state != "done" {
        log(sentence);
        return Ok(Exit::NotYet);
    }
    print(&format!("{sentence}\n"));
    Ok(Exit::Done)
}

/// Runs `primaries lower-max-ttl`. Exits with 0 once the proxies will finish the lowering by themselves.
async fn lower_max_ttl(proxy: &Endpoint) -> io::Result<Exit> {
    let [state, sentence, _] = step(&mut Proxy::connect(proxy).await?, &["LOWER"]).await?;
    if state == "blocked" {
        log(sentence);
        return Ok(Exit::NotYet);
    }
    print(&format!("{sentence}\n"));
    Ok(Exit::Done)
}

fn confirm() -> bool {
    let _ = io::stderr().write_all(b"Begin? (yes/no) ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).is_ok() && matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")
}

/// Sends `RPRIMARIES` with the arguments `words`. Returns the state of the membership change (such as `done`, `blocked`
/// or `planned`), a message for the user, and the confirmation code to send back if the state is `planned` (otherwise
/// empty).
async fn step(proxy: &mut Proxy, words: &[&str]) -> io::Result<[String; 3]> {
    let command: Vec<&[u8]> = ["RPRIMARIES"].iter().chain(words).map(|word| word.as_bytes()).collect();
    let Answer::Array(parts) = proxy.ask(&command, STEP_TIMEOUT).await? else { return Err(not_a_proxy()) };
    let [Answer::Bulk(_), Answer::Bulk(_), ..] = parts.as_slice() else { return Err(not_a_proxy()) };
    Ok(std::array::from_fn(|index| match parts.get(index) {
        // Strip control characters, because the text is printed to a terminal.
        Some(Answer::Bulk(text)) => String::from_utf8_lossy(text).chars().filter(|c| !c.is_control()).collect(),
        _ => String::new(),
    }))
}

#[cfg(test)]
mod tests;
