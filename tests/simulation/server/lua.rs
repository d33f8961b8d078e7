//! Runs scripts on a [`Store`], in Lua 5.1 as Redis does.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::HashMap;

use bytes::Bytes;
use mlua::{Function, Lua, Value, Variadic};
use redlock_locks::protocol::Answer;

use super::resp::Command;
use super::store::Store;
use crate::canaries::Canary;

/// Returns a function that calls a script with its keys and arguments, and turns a failure into an error reply.
const RUNTIME: &str = "
    redis = {}
    redis.pcall, redis.acl_check_cmd, redis.sha1hex = ...
    function redis.error_reply(text) return {err = text} end
    function redis.status_reply(text) return {ok = text} end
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
    /// By the name or else the digest of the script, the length of its source, and the canary.
    compiled: HashMap<(Cow<'static, str>, usize, Option<Canary>), Function>,
}

thread_local! {
    static INTERPRETER: RefCell<Interpreter> = RefCell::new(Interpreter::new().expect("Lua starts"));
}

/// Runs `source` with the keys and arguments of `command`, and with the bug of `canary` if that is in it.
pub(super) fn run(store: &mut Store, source: &[u8], command: &Command<'_>, canary: Option<Canary>) -> Answer {
    let (name, key_count, words) =
        (command.script.map_or("", |it| it.name()), command.keys().len(), &command.words[3..]);
    INTERPRETER.with_borrow_mut(|Interpreter { lua, call, compiled }| {
        let identity = if name.is_empty() { digest(source).into() } else { name.into() };
        let function = compiled.entry((identity, source.len(), canary)).or_insert_with(|| {
            let source = str::from_utf8(source).expect("ASCII");
            let source = canary.map_or(source.to_owned(), |canary| canary.in_script(name, source));
            lua.load(source).set_name(name).into_function().expect("the script compiles")
        });
        let words: Variadic<_> = words.iter().map(|word| lua.create_string(word).expect("enough memory")).collect();
        std::mem::swap(store, &mut lua.app_data_mut().expect("it was set"));
        let result = call.call((&*function, key_count, words));
        std::mem::swap(store, &mut lua.app_data_mut().expect("it was set"));
        reply(result.expect("the runtime catches errors"))
    })
}

pub(super) fn digest(text: &[u8]) -> String {
    sha1_smol::Sha1::from(text).digest().to_string()
}

impl Interpreter {
    fn new() -> mlua::Result<Self> {
        let lua = Lua::new();
        lua.set_app_data(Store::default());
        let command = lua.create_function(|lua, words: Variadic<Value>| {
            let words: Vec<Vec<u8>> = words.iter().map(word).collect();
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            let mut store = lua.app_data_mut::<Store>().expect("it was set");
            store.count_call(&words);
            let answer = denial(&store, &words).unwrap_or_else(|| store.run(&words));
            value(lua, answer)
        })?;
        let is_allowed = lua.create_function(|lua, words: Variadic<Value>| {
            let words: Vec<Vec<u8>> = words.iter().map(word).collect();
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            Ok(denial(&lua.app_data_ref().expect("it was set"), &words).is_none())
        })?;
        let sha1 = lua.create_function(|_, text: Value| Ok(digest(&word(&text))))?;
        Ok(Self { call: lua.load(RUNTIME).call((command, is_allowed, sha1))?, lua, compiled: HashMap::new() })
    }
}

fn denial(store: &Store, words: &[&[u8]]) -> Option<Answer> {
    store.user.as_ref()?.denial(words)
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
        Value::Boolean(true) => Answer::Integer(1),
        Value::Integer(number) => Answer::Integer(number),
        Value::String(text) => Answer::Bulk(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Table(table) => match ["err", "ok"].map(|field| table.raw_get(field).expect("any value converts")) {
            [Value::String(text), _] => Answer::Error(Bytes::copy_from_slice(&text.as_bytes())),
            [_, Value::String(text)] => Answer::Status(Bytes::copy_from_slice(&text.as_bytes())),
            _ => Answer::Array(table.sequence_values().map(|it| reply(it.expect("any value converts"))).collect()),
        },
        other => panic!("a script returns {other:?}"),
    }
}
