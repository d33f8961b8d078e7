use super::*;

#[test]
fn only_unchanged_strings_are_read_without_the_script() {
    let [one, other, long] =
        ["a".to_owned(), "b".to_owned(), "c".repeat(HOLDER_BYTES + 1)].map(|text| Answer::Bulk(text.into()));
    let none = Answer::Null;
    assert!(unchanged_string(&one, &Answer::Integer(5), &one) == Some(Stored::Text("a".into(), 5)));
    assert!(unchanged_string(&one, &Answer::Integer(-2), &other) == Some(Stored::Nothing));
    for (before, left, after) in
        [(&one, 5, &other), (&one, 5, &none), (&none, 5, &one), (&none, 5, &none), (&one, -1, &one), (&long, 5, &long)]
    {
        assert!(unchanged_string(before, &Answer::Integer(left), after).is_none(), "{before:?} {left} {after:?}");
    }
}
