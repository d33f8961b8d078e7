use std::collections::BTreeSet;

use super::*;

#[test]
fn counters_have_unique_names_and_one_line_of_help() {
    let names: BTreeSet<&str> = Counters::TABLE.iter().map(|metric| metric.name).collect();
    assert_eq!(names.len(), Counters::TABLE.len());
    for metric in Counters::TABLE {
        let help = metric.help();
        assert!(help.ends_with('.') && !help.contains('\n') && !help.contains("  "), "{}: {help:?}", metric.name);
    }
}

#[test]
fn the_table_reads_the_counter_it_names() {
    let counters = Counters::default();
    counters.rlock_granted.add(3);
    let of = |name| Counters::TABLE.iter().find(|metric| metric.name == name).map(|metric| metric.value(&counters));
    assert_eq!((of("rlock_granted"), of("rlock_refused"), of("nothing")), (Some(3), Some(0), None));
}
