//! Subjects as Java prints them, and the rules that map them.

use super::*;

#[test]
fn a_subject_is_printed_as_java_printed_it() {
    let certificate = &Certificate::all_in_pem(&fixture_text("names.pem")).unwrap()[0];
    assert_eq!(certificate.subject, fixture_text("names.txt").trim_end());
}

#[test]
fn the_first_matching_rule_maps_a_subject() {
    let several = "RULE:^CN=(.*?),OU=Services.*$/$1/L,\n  RULE:^CN=(.*?),OU=(.*?),O=.*$/$1@$2/U , DEFAULT";
    for (rules, subject, name) in [
        (several, "CN=Billing,OU=Services,O=x", Some("billing")),
        (several, "CN=alice,OU=sales,O=x", Some("ALICE@SALES")),
        (several, "CN=bob", Some("CN=bob")),
        ("RULE:CN=(a)/$1/", "CN=ab", None),
        ("", "CN=a", None),
        (",,DEFAULT,", "CN=a", Some("CN=a")),
        (r"RULE:^CN=(.*)\/(.*)$/$2\/$1\$/", "CN=a/b", Some("b/a$")),
        ("RULE:^CN=(a{1,2}),(.*)$/$10$3$0/", "CN=aa,b", Some("aa0$3CN=aa,b")),
        ("RULE:^CN=(?<user>.*)$/${user}_x/", "CN=a", Some("a_x")),
        // Only the match of the whole subject counts, even where a search would find a shorter one, or several.
        ("RULE:CN=(.*?),OU=(.*?)/$1/", "CN=ann,OU=ex", Some("ann")),
        ("RULE:CN=(.*?),OU=(.*?)/$1@$2/", "CN=ann,OU=ex", Some("ann@ex")),
        ("RULE:CN=(a|ab)/<$1>/", "CN=ab", Some("<ab>")),
        ("RULE:(.*)/<$1>/", "CN=ü", Some("<CN=ü>")),
        (r"RULE:^CN=([\w.]+)$/$1/", "CN=a.b", Some("a.b")),
        (r"RULE:^CN=(\w+|\p{Alpha}+)$/$1/", "CN=ü", None),
        (r"RULE:^CN=(?!admin)([\w-.]+)$/$1/", "CN=a-b.c", Some("a-b.c")),
        (r"RULE:^CN=(?!admin)([\w-.]+)$/$1/", "CN=admin", None),
        (r"RULE:^\QCN=a.\E\<(\d)$/$1/", "CN=a.<1", Some("1")),
    ] {
        assert_eq!(PrincipalRules::parse(rules).unwrap().apply(subject).unwrap().as_deref(), name, "{rules} {subject}");
    }
}

#[test]
fn a_rule_that_takes_too_many_steps_does_not_pass_the_subject_on() {
    let rules = PrincipalRules::parse("RULE:(?:a(?!c)|a(?!d))*b/x/,DEFAULT").unwrap();
    assert_eq!(rules.apply(&"a".repeat(64)).ok(), None);
}

#[test]
fn a_malformed_rule_is_refused_by_its_number() {
    for rule in [
        "default",
        "DEFAULTS",
        "RULE:a/b",
        "RULE:a/b/X",
        "RULE:a/b/LU",
        "RULE:(/b/",
        r"RULE:\X/b/",
        "RULE:a/$1/",
        "RULE:(a)/$x/",
    ] {
        assert_contains(
            PrincipalRules::parse(&format!("DEFAULT,{rule}")).unwrap_err(),
            "ssl.principal.mapping.rules, rule 2: ",
        );
    }
}

#[test]
fn a_client_that_no_rule_matches_is_refused() {
    let client = ordinary();
    let server = |rules: &str| TlsSettings { principal_mapping_rules: rules.to_owned(), ..client.clone() };
    assert_eq!(outcome(&server("RULE:^CN=(.*)$/$1/U"), &client, "localhost"), "User:OWN");
    assert_contains(
        outcome(&server("RULE:^OU=(.*)$/$1/"), &client, "localhost"),
        "no rule of ssl.principal.mapping.rules matches CN=own",
    );
}
