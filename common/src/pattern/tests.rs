//! Examples of both dialects, and the limits. The comparison with Java's libraries is a case of the `tests` crate.

use super::*;

#[test]
fn expressions_of_re2_match_whole_names() {
    let tenant = "tenant.123e4567-e89b-12d3-a456-426614174000.events";
    for (pattern, name, expected) in [
        (r"^tenant\.[\w-]{36}\.events", tenant, true),
        (r"[\w-.]+", tenant, true),
        (r"[\pL\pN\pP]{1,249}", tenant, true),
        ("foo", "foo-1", false),
        ("a|b", "ab", false),
        ("(?i)FOO", "foo", true),
        (r"\Qa.b\E.*", "axb-c", false),
        (r"\Qa.b", "a.b", true),
        ("[a&&b]", "a", true),
        ("[+--]", "-", true),
        ("a{,2}", "a{,2}", true),
        ("", "", true),
    ] {
        let compiled = Re2Pattern::for_topics(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}"));
        assert_eq!(compiled.matches(name), expected, "{pattern} {name}");
    }
}

#[test]
fn a_refusal_names_its_reason() {
    for (pattern, expected) in [
        ("(", "a `(` is not closed"),
        ("a)|(b", "a `)` has no `(`"),
        ("*.events", "`*` has nothing to repeat"),
        ("(?!internal).*", "look-around is not supported"),
        (r"(a)\1", "a back reference is not supported"),
        (r"\p{Alpha}", "`Alpha` names no class of characters"),
        ("a{1001}", "the bounds of a repetition are invalid"),
    ] {
        assert_eq!(Re2Pattern::new(pattern).expect_err(pattern).to_string(), expected);
    }
}

#[test]
fn large_expressions_are_refused() {
    let nested = |open: &str, close: &str| format!("{}a{}", open.repeat(10_000), close.repeat(10_000));
    let repeated = "(((x{1000}){1000}){1000}){1000}".to_owned();
    for pattern in
        [repeated, nested("(", ")"), r"\pL".repeat(10_000), format!("(?iu){}", r"[\x00-\x{ffff}]".repeat(2000))]
    {
        let start = pattern.get(..20).unwrap_or_default();
        let of_re2 = Re2Pattern::for_topics(&pattern.replace("(?iu)", "(?i)"));
        assert_eq!(of_re2.err(), Some(PatternError::TooLarge), "{start}");
        assert_eq!(JavaPattern::new(&pattern).err(), Some(PatternError::TooLarge), "{start}");
    }
    assert_eq!(JavaPattern::new(&nested("[", "]")).err(), Some(PatternError::TooLarge));
}

#[test]
fn expressions_of_java_look_around_and_refer_back() {
    for (pattern, text, expected) in [
        ("(?!test-).*", "test-1", false),
        ("(?!test-).*", "billing", true),
        (".*(?<!-canary)", "app-canary", false),
        (r"(\w+)-\1", "ab-ab", true),
        ("a*+a", "aa", false),
        (r"[\w-.]+", "a-b.c", true),
        (r"\w", "ü", false),
        (r"(?U)\w", "ü", true),
        ("[a-z&&[^b]]", "b", false),
        // Forms of RE2, which earlier releases accepted.
        ("(?P<user_name>[[:alpha:]]+)", "bob", true),
    ] {
        let compiled = JavaPattern::new(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}"));
        assert_eq!(compiled.matches(text), Ok(expected), "{pattern} {text}");
    }
}

#[test]
fn backtracking_has_a_limit() {
    let compiled = JavaPattern::new("(?:a(?!c)|a(?!d))*b").expect("valid");
    assert_eq!(compiled.matches(&"a".repeat(64)), Err(MatchLimitError));
}
