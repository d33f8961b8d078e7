use super::*;

#[test]
fn a_program_that_cannot_be_run_is_an_error_not_an_exit() {
    let parent = std::os::unix::process::parent_id();
    let error = exec(&ExecArgs { parent, command: vec!["/nowhere/redis-server".into()] });
    assert_eq!(error.kind(), io::ErrorKind::NotFound);
}
