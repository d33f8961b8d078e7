use super::*;

#[test]
fn classic_format_names_counters_like_their_samples() {
    let text = "# HELP a_b The a_b.\n# TYPE a_b counter\na_b_total 1\n# HELP c_seconds C.\n# TYPE c_seconds gauge\n\
                # UNIT c_seconds seconds\nc_seconds 2\n# EOF\n";
    let expected = "# HELP a_b_total The a_b.\n# TYPE a_b_total counter\na_b_total 1\n# HELP c_seconds C.\n\
                    # TYPE c_seconds gauge\nc_seconds 2\n";
    assert_eq!(classic(text), expected);
}
