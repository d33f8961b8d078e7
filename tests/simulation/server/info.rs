//! `INFO` and `CONFIG GET`, with the fields that the proxy reads.

use std::fmt::{Display, Write};

use redlock_locks::protocol::{Answer, glob};

use super::resp::bulk;
use super::{Config, Eviction, Product, Server};

/// Appends a field.
type Show<'a> = &'a mut dyn FnMut(&str, &dyn Display);

impl Server {
    pub(crate) fn info(&self, section: Option<&[u8]>, port: u16) -> String {
        let mut text = String::new();
        let show: Show<'_> = &mut |name, value| write!(text, "{name}:{value}\r\n").expect("a string takes any text");
        let wants = |name: &str| section.is_none_or(|section| section == b"all" || section == name.as_bytes());
        if wants("server") {
            self.show_process(show);
        }
        if wants("memory") && !self.hides_limits {
            self.show_limits(show);
        }
        // Dragonfly shows this section only on request.
        if wants("persistence") && (section.is_some() || !self.is_dragonfly()) {
            self.show_saves(show);
        }
        if wants("stats") {
            show("evicted_keys", &self.statistics.evicted);
            if !self.is_dragonfly() {
                show("sync_full", &self.statistics.full_syncs);
            }
        }
        if wants("replication") {
            show("role", &self.role());
            show("master_replid", self.master.as_ref().map_or(&self.run, |(_, run)| run));
            if let Some((address, _)) = &self.master {
                show("master_host", address);
                show("master_port", &port);
                show("master_link_status", &"up");
            }
            show("connected_slaves", &u8::from(self.has_replica));
        }
        if section == Some(b"all") {
            let calls =
                [("cmdstat_save", self.statistics.save_calls), ("cmdstat_bgsave", self.statistics.background_calls)];
            for (name, calls) in calls.into_iter().filter(|(_, calls)| *calls > 0) {
                show(name, &format_args!("calls={calls}"));
            }
        }
        if wants("cluster") {
            show("cluster_enabled", &u8::from(self.is_clustered));
        }
        text
    }

    /// Returns the fields that applications and tests read.
    pub(crate) fn usage(&self, section: Option<&[u8]>) -> String {
        let (mut text, calls) = (String::new(), self.store.calls.iter().flatten());
        let show: Show<'_> = &mut |name, value| write!(text, "{name}:{value}\r\n").expect("a string takes any text");
        assert!(section != Some(b"errorstats"), "the simulated server counts no errors");

        if matches!(section, Some(b"all" | b"commandstats")) {
            calls.clone().for_each(|(name, calls)| show(&format!("cmdstat_{name}"), &format_args!("calls={calls}")));
        }
        if matches!(section, None | Some(b"all" | b"stats")) {
            show("total_commands_processed", &calls.map(|(_, calls)| calls).sum::<u64>());
        }
        if matches!(section, None | Some(b"all" | b"keyspace")) {
            self.store
                .sizes()
                .for_each(|(database, keys)| show(&format!("db{database}"), &format_args!("keys={keys}")));
        }
        text
    }

    fn show_process(&self, show: Show<'_>) {
        match self.product {
            Product::Redis6 => show("redis_version", &"6.2.14"),
            Product::Redis7 => show("redis_version", &"7.0.15"),
            Product::Valkey9 => show("valkey_version", &"9.1.2"),
            Product::Dragonfly(threads) => {
                show("dragonfly_version", &if self.is_recent { "df-v2.2.3" } else { "df-v1.40.1" });
                show("thread_count", &threads);
            }
        }
        if self.is_recent || !self.is_dragonfly() {
            show("run_id", &self.run);
        }
        show("uptime_in_seconds", &self.seconds().saturating_sub(self.started_s));
    }

    fn show_limits(&self, show: Show<'_>) {
        show("maxmemory", &(1 << 30));
        let (name, value) = match (self.config.eviction, self.is_dragonfly()) {
            (Eviction::Never, true) => ("cache_mode", "store"),
            (_, true) => ("cache_mode", "cache"),
            (Eviction::Never, false) => ("maxmemory_policy", "noeviction"),
            (Eviction::Volatile, false) => ("maxmemory_policy", "volatile-lru"),
            (Eviction::AllKeys, false) => ("maxmemory_policy", "allkeys-lru"),
        };
        show(name, &value);
    }

    fn show_saves(&self, show: Show<'_>) {
        if self.is_dragonfly() {
            show("last_success_save", &self.saved_s);
            if self.is_recent {
                show("aof_enabled", &0);
            }
            return show("saving", &0);
        }
        show("rdb_last_save_time", &self.saved_s);
        show("rdb_bgsave_in_progress", &0);
        show("aof_enabled", &u8::from(self.config.has_log));
        if self.product != Product::Redis6 {
            show("rdb_saves", &self.statistics.saves);
        }
    }

    pub(super) fn settings(&self, pattern: &[u8]) -> Answer {
        let Config { saves_periodically, saves_at_shutdown, .. } = self.config;
        let periodic = |value| if saves_periodically { value } else { "" };
        let redis = [
            ["shutdown-on-sigterm", if saves_at_shutdown { "save" } else { "default" }],
            ["appendfsync", "always"],
            ["no-appendfsync-on-rewrite", "no"],
            ["save", periodic("5 1")],
            ["dbfilename", "dump.rdb"],
            ["cluster-require-full-coverage", "no"],
        ];
        let dragonfly = [
            ["dbfilename", if saves_at_shutdown || saves_periodically { "dump" } else { "" }],
            ["snapshot_cron", periodic("* * * * *")],
        ];
        let all = match self.product {
            Product::Dragonfly(_) => &dragonfly[..],
            Product::Redis6 => &redis[1..],
            Product::Redis7 | Product::Valkey9 => &redis,
        };
        Answer::Array(
            all.iter().filter(|[name, _]| glob::matches(pattern, name.as_bytes())).flatten().map(bulk).collect(),
        )
    }
}
