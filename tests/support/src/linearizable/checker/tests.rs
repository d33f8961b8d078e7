//! Small histories, each just inside or just outside the specification. Times are in milliseconds.

use super::super::request::{ExpireIf, Request, SetIf};
use super::super::workload::{set, set_nx, setnx_then_expire};
use super::*;
use Command::{Del, Get, Pttl};

const SPEC: Spec = Spec { dialect: Dialect::Adopted, max_ttl_ms: 1_000, max_delay: Duration::ZERO };
const NIL: Option<Value> = Some(Value::NullBulk);
const ABORTED: Option<Value> = Some(Value::NullArray);
const FAILED: Option<Value> = None;

impl From<Command> for Request {
    fn from(command: Command) -> Self {
        Self::single(command)
    }
}

fn op(client: usize, start: u64, end: u64, request: impl Into<Request>, reply: impl Into<Option<Value>>) -> Operation {
    let (start, end) = (Duration::from_millis(start), Duration::from_millis(end));
    Operation { client, proxy: 0, request: request.into(), start, end, reply: reply.into() }
}

/// Returns a successful `SET NX` that starts at `start` and takes 1 ms. Its client has the number 9, so that it differs
/// from the test's other clients.
fn taken(start: u64, value: LockValue, ttl_ms: u64) -> Operation {
    op(9, start, start + 1, set_nx(value, ttl_ms), Value::ok())
}

fn int(number: i64) -> Value {
    Value::Integer(number)
}

fn ints<const N: usize>(numbers: [i64; N]) -> Value {
    Value::Array(numbers.map(int).into())
}

fn watch(start: u64) -> Operation {
    op(0, start, start + 1, Request::new(Framing::Watch, []), Value::ok())
}

fn watched_del(start: u64, reply: impl Into<Option<Value>>) -> Operation {
    op(0, start, start + 1, Request::new(Framing::Watched, [Del]), reply)
}

#[track_caller]
fn accepts(history: &[Operation]) {
    check(&SPEC, history).unwrap_or_else(|violation| panic!("{violation}"));
}

/// Asserts that the checker accepts `history` without its last operation, and rejects it with that operation.
#[track_caller]
fn rejects(history: &[Operation]) {
    accepts(&history[..history.len() - 1]);
    assert!(check(&SPEC, history).is_err(), "accepted");
}

#[test]
fn overlapping_operations_take_effect_in_either_order() {
    for seen in [Value::bulk("2"), Value::NullBulk] {
        accepts(&[op(0, 0, 10, set_nx(2, 500), Value::ok()), op(1, 2, 4, Get, seen)]);
    }
    rejects(&[op(0, 0, 10, set_nx(2, 500), Value::ok()), op(1, 2, 4, Get, Value::bulk("2")), op(1, 5, 6, Get, NIL)]);
}

#[test]
fn two_holders_are_rejected_even_with_equal_values() {
    rejects(&[taken(0, 2, 500), taken(10, 3, 500)]);
    rejects(&[taken(0, 1, 500), taken(10, 1, 500)]);
}

#[test]
fn one_delete_cannot_end_two_grants() {
    rejects(&[taken(0, 2, 500), op(0, 5, 30, Del, int(1)), taken(10, 3, 500), taken(20, 4, 500)]);
}

#[test]
fn a_value_that_no_client_wrote_is_rejected() {
    let rival = op(1, 0, 10, set_nx(2, 500), Value::ok());
    rejects(&[rival, op(0, 0, 10, Command::Script(Script::TakeOrGet, 3, 500), Value::bulk("e3b0c44298fc"))]);
}

#[test]
fn a_lock_held_by_no_client_is_rejected() {
    let lost = |client| op(client, 0, 10, setnx_then_expire(1, 1_000), ints([0, 1]));
    assert!(check(&SPEC, &[lost(0), lost(1)]).is_err());
    accepts(&[lost(0), op(1, 0, 10, setnx_then_expire(1, 1_000), FAILED)]);
}

#[test]
fn a_blind_take_may_be_refused_beside_another_take() {
    let refused = |client, start| op(client, start, start + 10, set_nx(2, 500), NIL);
    accepts(&[refused(0, 0), refused(1, 5)]);
    rejects(&[refused(0, 0), refused(1, 5), refused(2, 20)]);
    let script = |script, reply| op(2, 5, 10, Command::Script(script, 3, 500), reply);
    accepts(&[refused(1, 5), script(Script::TakeOrRenew, int(0))]);
    rejects(&[taken(0, 3, 500), refused(1, 5), script(Script::TakeOrRenew, int(0))]);
    rejects(&[refused(0, 0), refused(1, 5), script(Script::TakeOrGet, Value::bulk("2"))]);
    rejects(&[op(0, 0, 1, set_nx(3, 10), FAILED), refused(1, 900), refused(1, 1_200)]);
}

#[test]
fn a_failed_operation_takes_effect_once_or_never() {
    let failed = || op(0, 2, 3, Del, FAILED);
    accepts(&[taken(0, 2, 500), failed(), op(1, 10, 11, Get, Value::bulk("2")), taken(20, 3, 500)]);
    rejects(&[taken(0, 2, 500), failed(), taken(10, 3, 500), taken(20, 4, 500)]);
}

#[test]
fn a_failed_operation_acts_between_start_and_horizon() {
    rejects(&[taken(0, 2, 500), op(0, 20, 21, Del, FAILED), taken(10, 3, 500)]);
    rejects(&[op(0, 0, 1, Del, FAILED), taken(1_200, 2, 500), taken(1_210, 3, 500)]);
}

#[test]
fn failed_operations_combine() {
    let renewal = |start| op(0, start, start + 1, Command::Script(Script::Renew, 3, 1_000), FAILED);
    let (release, take) = (op(0, 2, 3, Del, FAILED), op(0, 4, 5, set_nx(3, 100), FAILED));
    let seen = |start| op(1, start, start + 1, Get, Value::bulk("3"));
    rejects(&[taken(0, 2, 500), release, take, renewal(50), renewal(1_000), seen(1_900), seen(2_200)]);
}

#[test]
fn a_failed_take_may_precede_a_blind_renewal() {
    let (release, take) = (op(0, 2, 3, Del, FAILED), op(0, 4, 5, set_nx(3, 10), FAILED));
    let renewal = op(1, 8, 9, Command::Expire(1_000, ExpireIf::Always), int(1));
    accepts(&[taken(0, 2, 500), release, take, renewal, op(1, 900, 901, Get, Value::bulk("3"))]);
}

#[test]
fn the_key_expires_within_its_bounds() {
    rejects(&[taken(0, 2, 500), op(0, 490, 495, Get, NIL)]);
    accepts(&[taken(0, 2, 500), op(0, 490, 501, Get, NIL)]);
    rejects(&[taken(0, 2, 500), op(0, 560, 561, Get, Value::bulk("2")), op(0, 600, 601, Get, Value::bulk("2"))]);
    rejects(&[taken(0, 2, 500), op(0, 510, 511, Get, NIL), op(0, 520, 521, Get, Value::bulk("2"))]);
}

#[test]
fn a_renewal_may_shorten_the_lock() {
    let shortened = op(0, 10, 11, Command::Expire(30, ExpireIf::Lt), int(1));
    rejects(&[taken(0, 2, 500), shortened, op(0, 200, 201, Get, Value::bulk("2"))]);
    rejects(&[taken(0, 2, 500), op(0, 10, 11, Command::Expire(30, ExpireIf::Gt), int(1))]);
}

#[test]
fn pttl_lies_within_the_bounds_of_the_expiry() {
    let add = Command::Script(Script::AddTtl, 2, 100);
    for (command, low, right, high) in [(Pttl, 390, 420, 490), (add, 490, 520, 590)] {
        accepts(&[taken(0, 2, 500), op(0, 100, 101, command, int(right))]);
        rejects(&[taken(0, 2, 500), op(0, 100, 101, command, int(low))]);
        rejects(&[taken(0, 2, 500), op(0, 100, 101, command, int(high))]);
    }
}

#[test]
fn documented_refusals_are_errors_without_effect() {
    let refusal = || Value::error("REFUSED");
    let no_expiry = Command::Set { value: 2, condition: SetIf::Nx, expiry: Expiry::Never, get: false };
    rejects(&[op(0, 5, 6, no_expiry, Value::ok())]);
    accepts(&[taken(0, 2, 500), op(0, 5, 6, no_expiry, refusal())]);
    accepts(&[op(0, 0, 1, Command::SetNx(2), int(1)), op(0, 2, 3, Pttl, int(899))]);
}

#[test]
fn exec_aborts_exactly_if_the_key_has_changed() {
    let renewal = || op(1, 10, 11, Command::Script(Script::Renew, 2, 500), int(1));
    accepts(&[taken(0, 2, 500), watch(5), watched_del(20, ints([1]))]);
    rejects(&[taken(0, 2, 500), watch(5), watched_del(20, ABORTED)]);
    accepts(&[taken(0, 2, 500), watch(5), renewal(), watched_del(20, ABORTED)]);
    rejects(&[taken(0, 2, 500), watch(5), renewal(), watched_del(20, ints([1]))]);
    rejects(&[taken(0, 2, 10), watch(5), watched_del(200, ints([0]))]);
}

#[test]
fn exec_aborts_on_a_key_that_is_free_again() {
    let released = || op(1, 10, 11, Del, int(1));
    accepts(&[watch(0), taken(5, 2, 500), released(), watched_del(20, ABORTED)]);
    rejects(&[watch(0), taken(5, 2, 500), released(), watched_del(20, ints([0]))]);
    rejects(&[watch(0), taken(5, 2, 10), watched_del(200, ints([0]))]);
    rejects(&[watch(0), op(1, 5, 6, Command::Script(Script::Probe, 2, 0), int(1)), watched_del(20, ints([0]))]);
    rejects(&[watch(0), watched_del(20, ABORTED)]);
}

#[test]
fn another_value_is_overwritten() {
    let overwrite = |reply| op(0, 5, 6, set(3, SetIf::Xx, 500), reply);
    rejects(&[taken(0, 2, 500), overwrite(Value::NullBulk)]);
    rejects(&[taken(0, 2, 500), overwrite(Value::ok()), op(0, 7, 8, Get, Value::bulk("2"))]);
}

#[test]
fn two_failed_deletes_end_at_most_two_grants() {
    let failed = |client| op(client, 2, 3, Del, FAILED);
    rejects(&[taken(0, 2, 500), failed(0), failed(1), taken(10, 3, 500), taken(20, 4, 500), taken(30, 5, 500)]);
}

#[test]
fn the_search_finds_the_failed_operation_that_must_wait() {
    let release = op(1, 3, 4, Command::Script(Script::Release, 2, 0), FAILED);
    accepts(&[taken(0, 2, 500), op(0, 2, 3, Del, FAILED), release, taken(10, 3, 500), taken(20, 4, 500)]);
}

#[test]
fn a_failed_exec_is_still_guarded_by_its_watch() {
    let failed = watched_del(20, FAILED);
    rejects(&[taken(0, 2, 500), watch(5), op(1, 10, 11, Del, int(1)), taken(12, 2, 500), failed, taken(30, 4, 500)]);
}
