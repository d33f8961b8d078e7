use super::*;

#[test]
fn completions_omit_hidden_subcommands() {
    for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut listed(), "redlock-proxy", &mut script);
        let script = String::from_utf8(script).expect("text");
        assert!(script.contains("primaries") && script.contains("break") && !script.contains("exec-"), "{shell}");
    }
}

#[test]
fn each_listed_subcommand_has_a_page() {
    let folder = tempfile::tempdir().expect("a folder");
    assert_eq!(manual(folder.path()), Exit::Done);
    for page in ["redlock-proxy.1", "redlock-proxy-run.1", "redlock-proxy-break.1"] {
        let text = std::fs::read_to_string(folder.path().join(page)).expect("the manual page exists");
        assert!(text.contains(".SH NAME") && text.contains("redlock\\-proxy"), "{page}: {text}");
    }
    assert!(!folder.path().join("redlock-proxy-exec-primary.1").exists());
}
