//! Runs the proxy's scripts on a [`Store`], in Lua 5.1 as Redis does.

use std::cell::RefCell;
use std::collections::HashMap;

use bytes::Bytes;
use mlua::{Function, Lua, Value, Variadic};
use redlock_locks::primary::scripts::Script;
use redlock_locks::protocol::Answer;

use super::canaries::Canary;
use super::store::Store;

/// Returns a function that calls a script with its keys and arguments, and turns a failure into an error reply.
const RUNTIME: &str = "
    redis = {pcall = ...}
    function redis.call(...)
      local reply = redis.pcall(...)
      if type(reply) == 'table' and reply.err then error(reply) end
      return reply
    end
    return function(script, key_count, ...)
      KEYS, ARGV = {...}, {select(key_count + 1, ...)}
      for i = #KEYS, key_count + 1, -1 do KEYS[i] = nil end
      local ok, result = pcall(script)
      if ok or type(result) == 'table' then return result end
      return {err = 'ERR ' .. tostring(result)}
    end";

struct Interpreter {
    lua: Lua,
    call: Function,
    compiled: HashMap<(&'static str, Option<Canary>), Function>,
}

thread_local! {
    static INTERPRETER: RefCell<Interpreter> = RefCell::new(Interpreter::new().expect("Lua starts"));
}

/// Runs `script`, with the bug of `canary` if that is in it. The first `key_count` of `words` are its keys.
pub(super) fn run(
    store: &mut Store,
    script: &Script,
    canary: Option<Canary>,
    key_count: usize,
    words: &[&[u8]],
) -> Answer {
    INTERPRETER.with_borrow_mut(|Interpreter { lua, call, compiled }| {
        let function = compiled.entry((script.name(), canary)).or_insert_with(|| {
            let source = canary.map_or(script.source().to_owned(), |canary| with_bug(script, canary));
            lua.load(source).set_name(script.name()).into_function().expect("the script compiles")
        });
        let words: Variadic<_> = words.iter().map(|word| lua.create_string(word).expect("enough memory")).collect();
        std::mem::swap(store, &mut lua.app_data_mut().expect("it was set"));
        let result = call.call((&*function, key_count, words));
        std::mem::swap(store, &mut lua.app_data_mut().expect("it was set"));
        reply(result.expect("the runtime catches errors"))
    })
}

impl Interpreter {
    fn new() -> mlua::Result<Self> {
        let lua = Lua::new();
        lua.set_app_data(Store::default());
        let command = lua.create_function(|lua, words: Variadic<Value>| {
            let words: Vec<Vec<u8>> = words.iter().map(word).collect();
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            let answer = lua.app_data_mut::<Store>().expect("it was set").run(&words);
            value(lua, answer)
        })?;
        Ok(Self { call: lua.load(RUNTIME).call(command)?, lua, compiled: HashMap::new() })
    }
}

fn word(argument: &Value) -> Vec<u8> {
    match argument {
        Value::String(text) => text.as_bytes().to_vec(),
        Value::Integer(number) => number.to_string().into(),
        other => panic!("a script passes {other:?} to a command"),
    }
}

fn value(lua: &Lua, answer: Answer) -> mlua::Result<Value> {
    let field = |name, text: Bytes| lua.create_table_from([(name, lua.create_string(text)?)]).map(Value::Table);
    Ok(match answer {
        Answer::Status(text) => field("ok", text)?,
        Answer::Error(text) => field("err", text)?,
        Answer::Integer(number) => Value::Integer(number),
        Answer::Bulk(text) => Value::String(lua.create_string(text)?),
        Answer::Array(answers) => {
            let values: Vec<Value> = answers.into_iter().map(|it| value(lua, it)).collect::<mlua::Result<_>>()?;
            Value::Table(lua.create_sequence_from(values)?)
        }
        Answer::Null | Answer::Oversized => Value::Boolean(false),
    })
}

fn reply(result: Value) -> Answer {
    match result {
        Value::Nil | Value::Boolean(false) => Answer::Null,
        Value::Integer(number) => Answer::Integer(number),
        Value::String(text) => Answer::Bulk(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Table(table) => match table.raw_get("err").expect("any value converts") {
            Value::String(text) => Answer::Error(Bytes::copy_from_slice(&text.as_bytes())),
            _ => Answer::Array(table.sequence_values().map(|it| reply(it.expect("any value converts"))).collect()),
        },
        other => panic!("a script returns {other:?}"),
    }
}

/// Returns the source of `script`, with the bug of `canary` if that is in it.
fn with_bug(script: &Script, canary: Canary) -> String {
    const COMPARISON: &str = "redis.call('get', key) ~= expected";
    // A promise for an adopted lock is a take-over with a ttl of 1.
    let (right, wrong) = match (canary, script.name()) {
        (Canary::ExtendWithoutGreaterThan, "extend") => ("left < tonumber(ttl)", "true"),
        (Canary::ExtendWithoutGreaterThan, "extend_many") => (", 'gt'", ""),
        (Canary::ExtendWithoutGreaterThan, "shared_extend" | "shared_extend_many") => {
            ("expiry - now < tonumber(ttl)", "true")
        }
        (Canary::SharedEndOfTheLast, "shared_take" | "shared_take_many") => {
            ("\nreaders.set_expiry(key, now)", "\nredis.call('pexpire', key, ttl)")
        }
        (Canary::SigningByPrefix, "take_over") => (
            COMPARISON,
            "redis.call('get', key) ~= expected and (ttl == '1' or (redis.call('get', key) or ''):match('.*:') ~= expected:match('.*:'))",
        ),
        (Canary::CommitWithoutComparing, "take_over") => {
            (COMPARISON, "redis.call('get', key) ~= expected and (ttl ~= '1' or not redis.call('get', key))")
        }
        (Canary::TombstoneIgnored, "reclaim") => ("redis.call('get', tombstone)", "nil"),
        (Canary::TombstoneIgnored, "reclaim_many") => {
            return script.source().replace("redis.call('get', tombstone)", "nil").replace(" and not tombstone", "");
        }
        _ => return script.source().to_owned(),
    };
    assert_eq!(script.source().matches(right).count(), 1, "{} must have `{right}` for {canary:?}", script.name());
    script.source().replace(right, wrong)
}
