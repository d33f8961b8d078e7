//! Checks the form of docs/limits.md, whose numbers the oracles' excuses cite.

use super::page::Page;

#[test]
fn every_limit_has_its_number_trigger_effect_and_remedy() {
    let page = Page::read("docs/limits.md");
    assert!(page.text.contains("\n## 1. Two holders\n"));

    for (group, text) in page.text.split("\n## ").enumerate().skip(1) {
        for (number, limit) in text.split("\n### ").enumerate().skip(1) {
            assert!(limit.starts_with(&format!("{group}.{number} ")), "this should be {group}.{number}: {limit}");

            let parts = limit.lines().filter_map(|line| line.strip_prefix("- **")?.split_once(":** "));
            let labels: Vec<&str> = parts.map(|(label, _)| label).collect();
            assert_eq!(labels, ["Trigger", "Effect", "Remedy"], "{limit}");
        }
    }
}
