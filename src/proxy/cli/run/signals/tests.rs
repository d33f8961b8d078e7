use super::*;

#[test]
fn a_shell_finds_the_ignored_signals_without_proc() {
    for shell in ["sh", "bash"] {
        let mut nohup = Command::new("/bin/sh");
        nohup.args(["-c", r#"trap '' HUP USR1; exec "$0" "$@""#, shell]);
        let signals = [Signal::HUP, Signal::TERM, Signal::USR1, Signal::CONT, Signal::WINCH];
        let found = not_ignored_in_shell(nohup, &signals);
        assert_eq!(found, Some(vec![Signal::TERM, Signal::CONT, Signal::WINCH]), "{shell}");
    }
}
