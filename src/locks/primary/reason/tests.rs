use super::*;

#[test]
fn server_errors_are_recognised_inside_scripts_too() {
    for (error, reason) in [
        ("OOM command not allowed when used memory > 'maxmemory'.", "out of memory"),
        ("ERR Out of memory", "out of memory"),
        ("OOM command not allowed when used memory > 'maxmemory'. script: 6a, on @user_script:1.", "out of memory"),
        ("ERR Error running script (call to 6a1b): @user_script:2: -OOM command not allowed", "out of memory"),
        ("READONLY You can't write against a read only replica.", "read-only"),
        ("ERR Error running script (call to 6a): @user_script:1: -READONLY You can't write", "read-only"),
        ("ERR Error running script (call to f_6a): @user_script:1: @user_script: 1: -READONLY You can't", "read-only"),
        ("ERR Error running script (call to f_6a): @user_script:12: LOADING Redis is loading", "loading"),
        (
            "ERR Error running script (call to f_6a): @user_script:1: @user_script: 1: -MISCONF No disk",
            "MISCONF No disk",
        ),
        (
            "ERR Error running script (call to f_6a): @user_script:1: attempt to compare nil",
            "ERR Error running script (call to f_6a): @user_script:1: attempt to compare nil",
        ),
        // A code that appears inside the message is not the error's code.
        ("ERR no such thing as 'the-OOM'", "ERR no such thing as 'the-OOM'"),
        ("LOADING Redis is loading the dataset in memory", "loading"),
        ("BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.", "busy"),
        ("ERR max number of clients reached", "too many clients"),
        ("NOAUTH Authentication required.", "authentication failed: it requires a password, and none is configured"),
        (
            "ERR AUTH <password> called without any password configured for the default user.",
            "authentication failed: it has no password, but one is configured",
        ),
        ("WRONGPASS invalid username-password pair or user is disabled.", "authentication failed"),
        ("MOVED 866 10.0.0.7:6379", "a node of a cluster: name it with --cluster"),
        ("CLUSTERDOWN Hash slot not served", "the cluster is down"),
        ("ASK 866 10.0.0.7:6379", "its slot is migrating"),
        ("TRYAGAIN Multiple keys request during rehashing of slot", "its slot is migrating"),
        ("MISCONF Redis is configured to save RDB snapshots", "MISCONF Redis is configured to save RDB snapshots"),
        ("BUSYKEY Target key name already exists.", "BUSYKEY Target key name already exists."),
    ] {
        assert_eq!(classify(error.as_bytes()).to_string(), reason, "{error}");
    }
}

#[test]
fn wrong_type_is_recognised_inside_scripts_too() {
    assert!(is_wrong_type(b"WRONGTYPE Operation against a key holding the wrong kind of value"));
    assert!(is_wrong_type(
        b"ERR Error running script (call to 6a): @user_script:2: -WRONGTYPE Operation against a key"
    ));
    assert!(is_wrong_type(b"ERR Error running script (call to f_6a): @user_script:2: WRONGTYPE Operation against"));
    assert!(is_wrong_type(b"ERR Key should be of string type if conditions are specified"));
    assert!(!is_wrong_type(b"ERR syntax error"));
    assert!(!is_wrong_type(b"ERR Error running script (call to f_6a): @user_script:2: 'WRONGTYPE' is no name"));
}

#[test]
fn server_error_text_is_one_short_line_without_arguments() {
    assert_eq!(
        &*sanitized_text(b"ERR unknown command 'DELEX', with args beginning with: 'job' 'IFEQ' 'secret'"),
        "ERR unknown command 'DELEX'"
    );
    assert_eq!(&*sanitized_text(b"ERR a\r\nb\x1b[31m\xff"), "ERR a??b?[31m?");
    assert_eq!(sanitized_text(&[b'x'; 500]).len(), 200);
    assert!(sanitized_text("ERR \u{1F512}".repeat(60).as_bytes()).len() <= 200);
}

#[test]
fn token_like_digits_are_redacted() {
    let token = "0123456789abcdef0123456789abcdef01234567";
    for (error, words) in [
        (format!("ERR near '{token}'"), "ERR near '<redacted>'"),
        (format!("ERR near 'me:{token}"), "ERR near 'me:<redacted>"),
        (format!("ERR near {}...", &token[..20]), "ERR near <redacted>..."),
        (format!("{token} {token}"), "<redacted> <redacted>"),
        ("ERR 30000 of 2147483647 bytes, deadbeef".to_owned(), "ERR 30000 of 2147483647 bytes, deadbeef"),
    ] {
        assert_eq!(&*sanitized_text(error.as_bytes()), words);
    }
    // Redaction comes before truncation, which could leave a fragment too short to be recognised as a token.
    assert!(!sanitized_text(format!("{}{token}", "x".repeat(190)).as_bytes()).contains(&token[..10]));
}
