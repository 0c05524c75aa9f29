//! Regular expressions, compared with RE2/J and `java.util.regex`: whether each is valid, and which texts it matches.

use odradek_common::pattern::{JavaPattern, PatternError, Re2Pattern};
use odradek_tls::PrincipalRules;

use super::{Dice, Question, REFUSED, agree, compare, question};

const EXPRESSIONS: usize = 4000;

const LITERALS: &str =
    r"a a a b b A k 1 _ - é É \. \- \_ \n \x61 \x{e9} \141 \0141 \u0061 \t \cJ \é \Qa.\E \Q\E , : & ] } #";
const SETS: &str = r". . \w \W \d \D \s \S \h \v \pL \PL \p{Lu} \p{Nd} \p{^L} \p{Greek} \p{IsLatin} \p{Alpha} \p{Lower} \p{Punct}
    \p{IsAlphabetic} \p{javaLowerCase} \p{sc=Greek} \p{lu} \p{Any}";
const ASSERTIONS: &str = r"^ $ \A \z \Z \b \B";
const MEMBERS: &str =
    r"a b A k 1 _ . - - ^ é a-z A-Z 0-9 +-- Z-a z-a \w \W \d \s \pL \P{Lu} \- \] \n \x61-\x62 ~~ \Q-\E : \b";
const REPETITIONS: &str = "* + ? * + ? *? +? ?? *+ ++ {2} {0} {1,} {0,2} {1,2}? {1,2}+ {,2} {2,1} {02} {1}{2}";
const OPENINGS: &str = "( ( ( (?: (?: (?i: (?-i: (?s: (?m: (?<n> (?<m>";
const NOISE: &str = r"( ) [ ] { } * + ? | \ ^ $ - . a b 1 , (? (?< : \Q \E \x \p \0 \8 \y [^ {1} i";
const LETTERS: &[&str] =
    &["a", "a", "a", "b", "b", "A", "k", "1", "_", "-", ".", " ", "\n", "\r", "é", "É", "\u{212a}", "α", "{", "]"];

/// What only one dialect has. The other one sees most of it too, and must refuse it or read it in its own way.
struct Dialect {
    name: &'static str,
    flags: &'static str,
    openings: &'static str,
    items: &'static str,
    members: &'static str,
}

const RE2: Dialect = Dialect {
    name: "re2",
    flags: "(?i) (?i) (?s) (?m) (?U) (?-i) (?i-s) (?) (?i-) (?x)",
    openings: "(?P<p> (?<1_> (?= (?>",
    items: r"\1 \C { a{1001}",
    members: "[:alpha:] [:^digit:] [:word:] [:nope:] [ && [b]",
};

const JAVA: Dialect = Dialect {
    name: "java",
    flags: "(?i) (?i) (?iu) (?s) (?m) (?d) (?md) (?U) (?iU) (?-i) (?i-s) (?) (?i-) (?x) (?q)",
    openings: "(?= (?! (?>",
    items: r"(?<=a) (?<!a|bb) (?<=^|\w{1,2}) (?:(a|b)\1) (?:(?<r>.)\k<r>) \R \e",
    members: "[b] [^b] [a-z&&[^b]] a&&ab [a&b]",
};

impl Dialect {
    fn expression(&self, dice: &mut Dice, depth: usize) -> String {
        dice.several(3, |dice| {
            let item = match dice.below(if depth == 0 { 20 } else { 24 }) {
                0..=5 => dice.word(LITERALS).to_owned(),
                6..=9 => dice.word(SETS).to_owned(),
                10..=13 => self.class(dice),
                14 => dice.word(ASSERTIONS).to_owned(),
                15 => dice.word(self.items).to_owned(),
                16 | 17 => return dice.word(self.flags).to_owned(),
                18 => return "|".to_owned(),
                19 => return dice.pick(&[" ", ".*", ".*"]).to_owned(),
                20 => format!("{}{})", dice.word(self.openings), self.expression(dice, depth - 1)),
                _ => format!("{}{})", dice.word(OPENINGS), self.expression(dice, depth - 1)),
            };
            if dice.below(3) == 0 { item + dice.word(REPETITIONS) } else { item }
        })
    }

    fn class(&self, dice: &mut Dice) -> String {
        let members = dice.several(3, |dice| {
            let words = dice.pick(&[MEMBERS, MEMBERS, MEMBERS, self.members]);
            dice.word(words).to_owned()
        });
        format!("[{}{members}]", dice.pick(&["", "", "", "^", "^", "]"]))
    }

    /// Expressions from a grammar and from noise, each with texts to match.
    fn questions(&self) -> Vec<Question> {
        let mut dice = Dice::new();
        let each = (0..EXPRESSIONS).map(|number| {
            let noise = |dice: &mut Dice| dice.several(5, |dice| dice.word(NOISE).to_owned());
            let expression = if number % 4 == 0 { noise(&mut dice) } else { self.expression(&mut dice, 2) };
            // Texts are short, because Java's backtracking has no limit.
            let own_start: String = expression.chars().take(6).collect();
            let mut asked = question(&[self.name, &expression, "", &own_start]);
            asked.extend(LETTERS[2..].iter().map(|letter| (*letter).to_owned()));
            asked.extend((0..20).map(|_| dice.several(4, |dice| dice.pick(LETTERS).to_owned())));
            // Java 19 has changed `\b` for letters beyond ASCII.
            if self.name == JAVA.name && expression.to_lowercase().contains(r"\b") {
                asked = [&asked[..2], &ascii_texts(&asked[2..])].concat();
            }
            asked
        });
        each.collect()
    }
}

fn ascii_texts(texts: &[String]) -> Vec<String> {
    texts.iter().filter(|text| text.is_ascii()).cloned().collect()
}

/// One digit for each text of a question, as the judge answers.
fn digits(asked: &Question, matches: impl Fn(&str) -> bool) -> String {
    asked[2..].iter().map(|text| if matches(text) { '1' } else { '0' }).collect()
}

fn difference(asked: &Question, ours: Result<String, PatternError>, of_kafka: &str) -> Option<String> {
    let expression = &asked[1];
    match &ours {
        _ if agree(&ours, of_kafka) => None,
        Ok(_) if of_kafka.starts_with(REFUSED) => Some(format!("`{expression}` is accepted; Kafka: {of_kafka:.110?}")),
        Ok(ours) => {
            let at = ours.bytes().zip(of_kafka.bytes()).position(|(one, other)| one != other)?;
            Some(format!("`{expression}` on {:?}: Kafka has {}", asked[2 + at], &of_kafka[at..=at]))
        }
        Err(error) => Some(format!("`{expression}` is refused: {error}")),
    }
}

#[test]
fn expressions_of_clients_mean_what_they_mean_to_re2j() -> anyhow::Result<()> {
    compare(&RE2.questions(), |asked, of_kafka| {
        let ours = Re2Pattern::new(&asked[1]).and_then(|general| {
            let for_topics = Re2Pattern::for_topics(&asked[1])?;
            for text in ascii_texts(&asked[2..]) {
                assert_eq!(for_topics.matches(&text), general.matches(&text), "`{}` on the topic {text:?}", asked[1]);
            }
            Ok(digits(asked, |text| general.matches(text)))
        });
        difference(asked, ours, of_kafka)
    })
}

#[test]
fn expressions_in_configs_mean_what_they_mean_to_java() -> anyhow::Result<()> {
    compare(&JAVA.questions(), |asked, of_kafka| {
        let ours = JavaPattern::new(&asked[1]).map(|pattern| digits(asked, |text| pattern.matches(text) == Ok(true)));
        // A documented limit. Such a reference rarely matches anything in Java.
        if ours == Err(PatternError::Unsupported("a reference before the end of its group")) {
            return None;
        }
        difference(asked, ours, of_kafka)
    })
}

#[test]
fn mapping_rules_give_the_names_that_kafka_gives() -> anyhow::Result<()> {
    const VALUES: &str = r"(.*) (.*?) ([^,]*) ([\w-.]+) (\w+)(.*) (?!admin)(.+?) (?<user>[^,@]+)(@.*)? ([a-z&&[^b]]++).*
        (?i)(BOB|alice) .*?() (\p{L}+) (.)(?<=[ab])(.*)";
    const ENDS: &str = r"$ ,.*$ .* (,.*)? ,OU=(.*?)(?:,.*|$) \/?";
    const REPLACEMENTS: &str = r"$1 $1 $1 $2 $0 $3 $10 @ x \$ \/";
    const NAMES: &str = "alice bob admin Bob.B-1 a@example.org zoë a/";
    let mut dice = Dice::new();
    let rule = |dice: &mut Dice| {
        let start = dice.word("^CN= CN= (?i)^cn= ^.*[Cc][Nn]=");
        let pattern = format!("{start}{}{}", dice.word(VALUES), dice.word(ENDS));
        let replacement = dice.several(3, |dice| dice.word(REPLACEMENTS).to_owned());
        format!("RULE:«{pattern}»/{replacement}/{}{}", dice.pick(&["", "L", "U"]), dice.pick(&[",", " , ", ",,"]))
    };
    let each = (0..500).map(|_| {
        let rules = dice.several(2, rule) + dice.pick(&["", "DEFAULT"]);
        let subject = format!("CN={}{}", dice.word(NAMES), dice.pick(&["", ",OU=sales", ",OU=a,O=b"]));
        // Kafka 4.4 uses the match of the whole subject, as later versions do, only if the pattern is anchored.
        let anchored = rules.replace('«', r"\A(?:").replace('»', r")\z");
        question(&["principal", &anchored, &subject, &rules.replace(['«', '»'], "")])
    });
    compare(&each.collect::<Vec<_>>(), |asked, of_kafka| {
        // Kafka keeps a reference beyond the last group as text, and fails if there are two.
        if of_kafka.contains("No group") || of_kafka.contains("Illegal group reference") {
            return None;
        }
        let rules = PrincipalRules::parse(&asked[3]).map_err(|error| error.to_string());
        let ours = rules.and_then(|rules| rules.apply(&asked[2]).ok().flatten().ok_or_else(|| "no rule".to_owned()));
        (!agree(&ours, of_kafka)).then(|| format!("{asked:?}: {ours:?}; Kafka: {of_kafka}"))
    })
}
