//! `redis.call`: runs a script's command on its lock, or defers it to the upstream.

use bytes::Bytes;
use redlock_resp::{CommandError, Reply};

use super::evaluator::Evaluation;
use super::format::general;
use super::value::LuaValue;
use super::{Access, Halt};
use crate::deferred::{CommandTarget, is_deferrable};
use crate::limits::DEFERRED_WRITES;
use crate::one_key::{deletes, writes};
use crate::{DeferredWrite, redisson, shown};

impl Evaluation<'_, '_> {
    /// Runs the command of a `redis.call` or `redis.pcall` and returns its reply. Returns `None` for a write to a key
    /// other than the lock: that is sent to the upstream after the script has run, so its reply is not known.
    pub(super) fn command(&mut self, arguments: &[LuaValue]) -> Result<Option<Reply>, Halt> {
        let error = |text: &'static str| Ok(Some(Reply::Error(text.into())));
        let word = |value: &LuaValue| match value {
            LuaValue::Number(number) => Some(general(*number, 17).into()),
            other => other.text(),
        };
        let Some(words) = arguments.iter().map(word).collect::<Option<Vec<Bytes>>>() else {
            return error("ERR Lua redis lib command arguments must be strings or integers");
        };
        if let [name, _, ..] = &words[..] {
            let is_write = || writes(name) || is_deferrable(name) || name.eq_ignore_ascii_case(b"publish");
            if self.access == Access::ReadOnly && is_write() {
                return error("ERR Write commands are not allowed from read-only scripts.");
            }
            self.has_selected |= name.eq_ignore_ascii_case(b"select");
        }
        if let [name, key, ..] = &words[..]
            && redisson::is_latch(key)
            && !deletes(name)
        {
            return in_script(self.key.run_on_latch(&words)).map(Some);
        }
        match CommandTarget::of(&words, self.key.name(), self.patterns) {
            CommandTarget::Lock => in_script(self.key.run(&words)).map(Some),
            CommandTarget::OtherLock(key) => {
                Err(Halt::Unsupported(format!("it also writes '{}', which is adopted as well", shown(&key))))
            }
            CommandTarget::Upstream { write, deletes_lock } => {
                if deletes_lock {
                    in_script(self.key.run(&["del".into(), Bytes::copy_from_slice(self.key.name())]))?;
                }
                self.defer(write).map(|()| None)
            }
        }
    }

    fn defer(&mut self, write: DeferredWrite) -> Result<(), Halt> {
        if self.has_selected {
            // The write would go to the database of the client's connection instead.
            return Err(Halt::Unsupported("it writes another key after SELECT".to_owned()));
        }
        if self.key.deferred.len() >= DEFERRED_WRITES {
            return Err(Halt::Unsupported(format!("it has more than {DEFERRED_WRITES} writes to other keys")));
        }
        self.key.deferred.push(write);
        Ok(())
    }
}

/// Converts the result of a command on the lock into what `redis.call` sees, or into the refusal of the whole script.
fn in_script(result: Result<Reply, CommandError>) -> Result<Reply, Halt> {
    match result {
        Ok(reply) => Ok(reply),
        Err(CommandError::Arity(_)) => {
            Ok(Reply::Error("ERR Wrong number of args calling Redis command from script".into()))
        }
        Err(CommandError::AdoptedCommand { command, .. }) => Err(Halt::Unsupported(format!(
            "its {command} cannot be had over several primaries, where a lock is one key with a value and an expiry"
        ))),
        Err(error @ (CommandError::AdoptedClock | CommandError::AdoptedHash(..) | CommandError::AdoptedMark(_))) => {
            Err(Halt::Refused(error))
        }
        Err(mistake) => Ok(mistake.into()),
    }
}
