//! The features of Redis and Valkey that Dragonfly lacks.
//!
//! A test that needs one is not skipped. It runs on Redis instead, and says so in the output of `cargo test`.

use std::io::{self, Write};
use std::thread;

use super::Kind;

/// Something that a test needs from its servers, and that Dragonfly does not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// The server logs each write to a file, and so keeps its data when it is killed.
    AppendOnlyFile,
    /// During a long script, the server answers `BUSY` and accepts `SCRIPT KILL`.
    BusyScripts,
    /// `CLIENT LIST` shows each connection's last command.
    ClientListCommands,
    /// The server has `CLIENT REPLY`.
    ClientReply,
    /// The server has `CLIENT UNBLOCK`.
    ClientUnblock,
    /// Servers form a cluster by themselves, with gossip and failover.
    ClusterBus,
    /// The server describes its commands with `COMMAND DOCS`, `COMMAND LIST` and `COMMAND INFO` of several names.
    CommandIntrospection,
    /// `AUTH` leaves the connection in its selected database, instead of database 0.
    DatabaseKeptByAuth,
    /// Every user may send `HELLO`, whatever its ACL rules.
    HelloForAllUsers,
    /// The server can be configured to accept an argument of more than 512 MiB.
    HugeArguments,
    /// The server has `maxmemory-policy`, and may run without a memory limit.
    MaxmemoryPolicy,
    /// The server refuses writes when it has fewer replicas than `min-replicas-to-write`.
    MinReplicas,
    /// The server runs the commands of all connections in the order in which they arrive.
    OrderAcrossConnections,
    /// The server's replies are those of Redis in every detail, so it can serve as the reference for the proxy's.
    ReferenceReplies,
    /// The server answers all commands that precede a protocol error or the end of a stream, so that its replies do not
    /// depend on timing.
    RepliesBeforeClose,
    /// `SCRIPT FLUSH` is answered while other clients load and run scripts, instead of sometimes hanging.
    ScriptFlushUnderLoad,
    /// Listening on several addresses.
    SeveralAddresses,
    /// Refusing writes after a failed snapshot.
    StopWritesOnError,
    /// A script that has already written may write more although the server is out of memory.
    WritesWhenFull,
}

impl Kind {
    /// Returns whether this kind of server has `feature`.
    pub fn has(self, _feature: Feature) -> bool {
        self != Kind::Dragonfly
    }

    /// Returns this kind of server if it has `feature`. Otherwise returns Redis, and prints which test it affects.
    #[must_use]
    pub fn or_redis_for(self, feature: Feature) -> Kind {
        if self.has(feature) {
            return self;
        }
        let thread = thread::current();
        let note =
            format!("note: {} uses Redis, because {self} lacks {feature:?}\n", thread.name().unwrap_or("a test"));
        // `eprintln!` would be captured, and shown only if the test fails.
        let _ = io::stderr().write_all(note.as_bytes());
        Kind::Redis
    }

    /// Like [`Kind::all`], for a test that needs `feature`.
    pub fn all_with(feature: Feature) -> impl Iterator<Item = Kind> {
        Self::all().iter().map(move |kind| kind.or_redis_for(feature))
    }

    /// Like [`Kind::any`], for a test that needs `feature`.
    pub fn any_with(feature: Feature) -> Kind {
        Self::any().or_redis_for(feature)
    }
}
