use super::*;
use crate::protocol::Answer;

const DRAGONFLY: &str = "dragonfly_version:1 cache_mode:store";
const LOGGING_DRAGONFLY: &str = "dragonfly_version:2 cache_mode:store aof_enabled:1";
const REDIS: &str = "maxmemory:0 aof_enabled:0";
const LOGGING: &str = "maxmemory:0 aof_enabled:1";

fn judge(info: &str, settings: &[&'static str]) -> Result<Persistence, &'static str> {
    let reply = Answer::Array(settings.iter().map(|word| Answer::Bulk((*word).into())).collect());
    persistence(info.replace(' ', "\r\n").as_bytes(), &Config(&[reply]), false)
}

#[test]
fn only_a_synced_log_or_a_snapshot_at_shutdown_allows_a_seal() {
    let at_shutdown = ["save", "", "shutdown-on-sigterm", "save now"];
    assert_eq!(judge(LOGGING, &["appendfsync", "always", "no-appendfsync-on-rewrite", "no"]), Ok(Persistence::Log));
    assert_eq!(judge(REDIS, &at_shutdown), Ok(Persistence::Snapshot));
    assert_eq!(judge(DRAGONFLY, &["dbfilename", "dump", "snapshot_cron", ""]), Ok(Persistence::Snapshot));
    let table: [(&str, &[&str], &str); 13] = [
        (LOGGING, &["appendfsync", "everysec"], "appendfsync always"),
        (LOGGING, &["appendfsync", "always", "no-appendfsync-on-rewrite", "yes"], "rewrite no"),
        (LOGGING, &[], "allow INFO and CONFIG GET"),
        (REDIS, &["save", "3600 1", "shutdown-on-sigterm", "save"], "save \"\""),
        (REDIS, &["save", "", "shutdown-on-sigterm", "nosave"], "shutdown-on-sigterm save"),
        ("maxmemory:0", &at_shutdown, "appendonly"),
        ("aof_enabled:0", &at_shutdown, "noeviction"),
        ("maxmemory:0 aof_enabled:0 sync_full:1", &at_shutdown, "replica"),
        ("maxmemory:0 aof_enabled:0 cluster_enabled:1", &at_shutdown, "cluster"),
        (DRAGONFLY, &["dbfilename", "dump-{timestamp}", "snapshot_cron", ""], "--dbfilename"),
        (DRAGONFLY, &["dbfilename", "dump", "snapshot_cron", "* * * * *"], "--snapshot_cron"),
        (DRAGONFLY, &["dbfilename", "dump"], "CONFIG GET"),
        (LOGGING_DRAGONFLY, &["dbfilename", "dump-{timestamp}", "snapshot_cron", ""], "without --aof"),
    ];
    for (info, settings, advice) in table {
        assert!(judge(info, settings).is_err_and(|why| why.contains(advice)), "{info}, {settings:?}");
    }
}

#[test]
fn only_a_cluster_that_dragonfly_emulates_allows_a_seal() {
    let config =
        [Answer::Array(["dbfilename", "dump", "snapshot_cron", ""].map(|word| Answer::Bulk(word.into())).into())];
    let info = format!("{DRAGONFLY} cluster_enabled:1").replace(' ', "\r\n");
    assert_eq!(persistence(info.as_bytes(), &Config(&config), true), Ok(Persistence::Snapshot));
    assert_eq!(persistence(info.as_bytes(), &Config(&config), false), Err("it is in a cluster"));
}
