//! `odradek produce` stores what was typed.

use odradek_tests::client::NewTopic;

use super::Operator;

pub fn json_keeps_its_text(operator: &Operator) -> anyhow::Result<()> {
    operator.create("typed", 1)?;
    let json = r#"{"id":123456789012345678901234567890,"price":1.10,"b":1,"a":2}"#;
    let line = format!(r#"{{"key": 1.50, "value": {json}, "headers": {{"z": 1e3, "a": "x", "z": [ 1 ]}}}}"#);
    operator.ok(&format!("echo '{line}' | odradek produce typed --format json"))?;
    operator.prints("odradek consume typed -e --format '%k %v %h'", &format!("1.50 {json} z=1e3,a=x,z=[ 1 ]"))?;
    operator.prints("odradek consume typed -e --format '%{.id} %{.price}'", "123456789012345678901234567890 1.10")?;
    operator.mentions(r#"printf '\n{"value": 1}\n\n{\n' | odradek produce typed --format json"#, 1, "line 4")
}

pub fn separators_have_escapes_and_are_required(operator: &Operator) -> anyhow::Result<()> {
    operator.create("tabs", 1)?;
    operator.ok(r"printf 'a\t1\n' | odradek produce tabs --key-separator '\t'")?;
    operator.prints("odradek consume tabs -e --format '%k=%v'", "a=1")?;
    let missing = r#"line 2: the key separator "\t" is missing"#;
    operator.mentions(r"printf 'b\t2\nc 3\nd\t4\n' | odradek produce tabs --key-separator '\t'", 1, missing)?;
    operator.prints(r"odradek consume tabs -e --key-separator '\t'", "a\t1 b\t2")?;
    operator.ok(r"printf '\xef\xbb\xbfa\x1fNULL\r\n' | odradek produce tabs -K '\x1f' --null-value NULL")?;
    operator.prints("odradek consume tabs --tail 1 --format '%k %V'", "a -1")?;
    operator.create("rows", 1)?;
    let rows = r#"printf 'sep=,\r\n"Doe,J","a,b"\r\n'"#;
    operator.ok(&format!("{rows} | odradek produce rows --format csv"))?;
    operator.prints("odradek consume rows -e --format '%k=%v'", "Doe,J=a,b")?;
    operator.create("prices", 1)?;
    let prices = r"printf 'A-17;12,50\n'";
    operator.mentions(&format!("{prices} | odradek produce prices --format csv"), 1, "ambiguous")?;
    operator.ok(&format!("{prices} | odradek produce prices --format csv -K ';'"))?;
    operator.ok(r"(printf 'B;1,5\n'; sleep 0.2; printf 'C;2\n') | odradek produce prices --format csv")?;
    operator.ok(r"printf 'D\t3\r\n' | iconv -t UTF-16 | odradek produce prices --format csv")?;
    operator.mentions("echo 'E,x;y' | odradek produce prices --format csv", 0, "the comma is used")?;
    for rows in [r"F;12,50;EUR\nG;13;EUR", r"F\t-1.200,5 kg\tx", "F|12,50", r"F;1,5;\r\nG;2,5;x\r\ntotal"] {
        let line = format!(r"printf '{rows}\n' | odradek produce prices --format csv");
        operator.mentions(&line, 1, "decimal marks; name the separator between key and value with --key-separator")?;
    }
    operator.create("commas", 1)?;
    for rows in ["12,50", "a,x;y;z", "A-1,2|3", "t|1,2027-01-04", r"1,2;3;4\n2,5", r"sep=,\nt|1,5"] {
        operator.prints(&format!(r"printf '{rows}\n' | odradek produce commas --format csv >/dev/null"), "")?;
    }
    operator.prints(r"odradek consume commas -e --format '%k\n'", "12 a A-1 t|1 1 2 t|1")?;
    operator.prints("odradek consume prices -e --format '<%k=%v>'", "<A-17=12,50><B=1,5><C=2><D=3><E=x;y>")?;
    operator.mentions(&format!("{rows} | odradek produce rows -K ,"), 0, "--format csv")
}

pub fn habits_of_other_producers_work(operator: &Operator) -> anyhow::Result<()> {
    operator.create_as(NewTopic::new("habits", 2, 1).config("max.message.bytes", 2000))?;
    operator.ok("echo a:b | odradek produce --topic habits -k user7 -z zstd -p 1 -H h=x --acks -1")?;
    operator.prints("odradek consume --topic habits --from-beginning --max-messages 1", "a:b")?;
    operator.prints(r"odradek consume -t habits -e -f '%t %p %o %k %s %S %h\n'", "habits 1 0 user7 a:b 3 h=x")?;
    operator.prints("odradek consume -f habits --from earliest -c 1", "a:b")?;
    // Batches stay below the topic's limit.
    operator.mentions("seq 5000 | odradek produce habits", 0, "5000 records are in habits")
}

pub fn files_of_other_tools_are_read(operator: &Operator) -> anyhow::Result<()> {
    operator.create("imported", 1)?;
    operator.ok(r#"odradek produce imported --format json <<'END'
{"key":"s","value":"paid","timestamp":1734530400}
{"topic":"t","partition":0,"offset":3,"tstype":"create","ts":1734530400000,"broker":1,"headers":["h","v"],"key":"a","payload":"b"}
END"#)?;
    let expected = "2024-12-18T14:00:00.000Z s paid; 2024-12-18T14:00:00.000Z a b;h=v";
    operator.prints(r"odradek consume imported -e --from @1734530400 --format '%D %k %v;%h\n'", expected)?;
    operator.mentions(
        r"printf 'alice,a book\n\nbob,a lamp\n \n' | odradek produce imported -K ,",
        0,
        "2 records are in",
    )?;
    operator.mentions(r"printf 'a\n\n' | odradek produce imported", 0, "2 records are in")
}

pub fn unasked_effects_are_named(operator: &Operator) -> anyhow::Result<()> {
    operator.create("invoices", 1)?;
    let old = r#"echo '{"value": "v", "timestamp": "2020-01-31"}' | odradek produce --format json"#;
    operator.prints(&format!("{old} invoices >/dev/null"), "")?;
    let created = "topic invocies did not exist, and is created with 1 partition; did you mean invoices?";
    operator.mentions("echo a | odradek produce invocies", 0, created)?;
    operator.prints("echo a | odradek produce invocies >/dev/null", "")?;

    operator.ok("odradek topic create brief -p 1 -r 1 -c retention.ms=1d")?;
    operator.prints("echo new | odradek produce brief >/dev/null", "")?;
    for line in [&format!("{old} brief"), "odradek topic copy invoices brief"] {
        operator.mentions(line, 0, "is older than the 1 d that brief keeps")?;
    }
    operator.prints(&format!("{old} brief --new-timestamps >/dev/null"), "")?;

    operator.mentions("odradek consume invoices -e --group accounting", 0, "group accounting did not exist")?;
    operator.prints("odradek consume invoices -e --group accounting", "")?;
    let reset = "odradek group reset-offsets acounting --topic invoices --to-earliest --execute";
    operator.mentions(reset, 0, "group acounting did not exist, and is created; did you mean accounting?")
}
