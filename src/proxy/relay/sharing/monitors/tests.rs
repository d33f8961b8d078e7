use super::*;

#[test]
fn each_internal_command_hides_one_line_of_its_connection() {
    let mut filter = MonitorFilter::new();
    let commands: [&[&str]; 3] = [&["SELECT", "2"], &["SELECT", "2"], &["AUTH", "user", "secret"]];
    for words in commands {
        record_internal_from(|| "[::1]:7".parse().ok(), words);
    }
    for (line, is_hidden) in [
        (r#"[0 [::1]:70] "SELECT" "2""#, false),
        (r#"[0 lua] "SELECT" "2""#, false),
        (r#"[0 [::1]:7] "SELECT" "3""#, false),
        (r#"[0 [::1]:7] "SELECT" "2""#, true),
        (r#"[2 [::1]:7] "SELECT" "2""#, true),
        (r#"[2 [::1]:7] "SELECT" "2""#, false),
        (r#"[0 [::1]:7] "AUTH" "(redacted)" "(redacted)""#, true),
        (r#"[0 [::1]:7] "AUTH" "(redacted)" "(redacted)""#, false),
        ("", false),
    ] {
        assert_eq!(filter.hides(format!("+1.5 {line}\r\n").as_bytes()), is_hidden, "{line}");
    }
}
