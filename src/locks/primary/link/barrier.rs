//! Keeps a connection's commands in order on Dragonfly.
//!
//! Redis and Valkey run a connection's commands one by one. Dragonfly promises only the order of the replies. It runs
//! the commands that it has received together in parallel, on their keys' threads. Since version 2.1 it also starts a
//! string command that has arrived alone, and lets later commands overtake it, even on the same key. Any command can
//! arrive alone, because TCP may split a batch anywhere.
//!
//! So the proxy assumes no order between two commands, unless a *barrier* or a script lies between them, or one of them
//! is a script, or the first was answered before the second was sent.
//!
//! # Why those keep the order
//!
//! The references are to the source of Dragonfly 2.2.3. Version 1.40 runs only the parallel groups of the first step.
//!
//! 1. `Service::DispatchSquashedBatch` (`src/server/main_service.cc`) ends a parallel group before a script, and before
//!    any command of the ACL category `connection`, such as `CLIENT` or `ECHO`. It returns when the group has run.
//! 2. `Connection::ExecuteBatch` (`src/facade/dragonfly_connection.cc`) dispatches such a command as `ONLY_ASYNC` until
//!    all earlier ones have run and been answered. The command has no asynchronous handler, so
//!    `Service::DispatchCommand` returns `WOULD_BLOCK`, and the connection waits. That precedes the check of the ACL,
//!    so a refused barrier works too.
//! 3. The command then runs on the connection's own fiber, which starts no later command meanwhile.
//!
//! `TIME` is no barrier: it runs within a group, and `Connection::SquashPipelineV2` starts a group while an earlier
//! command is still in flight. One thread is no guarantee either: a command waits there if its key is locked, while
//! commands on other keys proceed.
//!
//! # Where the order matters
//!
//! | first | then | or else |
//! |---|---|---|
//! | a batch's operations, or a refill's commands | the reads of the role, the evictions, the clock and the crash vector | a vote from after a data loss would count |
//! | the crash vector | the marker | a flush could hide another member's loss |
//! | the marker | the membership record, the seal | they could belong to an earlier marker |
//! | an operation | the next one on its lock | a release could leave its record behind |
//! | an adopted lock's `SET` | the read of its `WATCH` counters | a watcher could miss the take |
//! | a probe | the batch's operations | a vote could precede the sign that members can move |
//! | a record's value | its ttl | a new record could get the ttl of its predecessor |
//! | a ttl in a refill | the second read of the value | the same |
//! | a clock step | its ttl | a refuted step could count |
//! | the seal | the server's count of saves | a save could go unnoticed |
//!
//! The reads that follow an acquire's `SET` need no barrier. They only tell a refused client whom to wait for, and for
//! how long.

/// The barrier. Every user that may vote has this command, and it changes nothing.
pub(crate) const BARRIER: &[&[u8]] = &[b"CLIENT", b"ID"];
