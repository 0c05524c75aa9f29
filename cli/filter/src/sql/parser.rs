//! Parses a query by recursive descent.
//!
//! ```text
//! query      select COLUMNS from TOPIC [where CONDITION] [order by (timestamp | offset) [asc | desc]] [limit N]
//! condition  predicates with or, and, not and parentheses
//! predicate  OPERAND [SIGN OPERAND | [not] (in (...) | between A and B | [i]like 'TEXT') | is [not] null]
//! operand    a literal, a column or headers['NAME'], and JSON paths after -> or ->>
//! ```

mod fields;

use std::ops::Range;

use regex::bytes::Regex;

pub use self::fields::is_value_letter;
use super::expression::{Column, Comparison, Expression};
use super::list::LiteralList;
use super::scanner::{SqlScanner, error};
use super::{COLUMNS_MAX, DEPTH_MAX, QUERY_BYTES_MAX, Query, SqlError, SqlValue, TimeParser};
use crate::FieldPath;

/// The quotes allowed around a string literal. Double quotes are included because MySQL users expect them, and no
/// column name needs them.
const TEXT_QUOTES: &[char] = &['\'', '"'];
const NAME_QUOTES: &[char] = &['`', '"', '\''];
pub const SIGNS: [(&str, Comparison); 8] = [
    ("==", Comparison::Equal),
    ("!=", Comparison::NotEqual),
    ("<>", Comparison::NotEqual),
    ("<=", Comparison::AtMost),
    (">=", Comparison::AtLeast),
    ("=", Comparison::Equal),
    ("<", Comparison::Less),
    (">", Comparison::Greater),
];
const CLAUSES: [&str; 7] = ["from", "where", "order", "limit", "and", "or", "group"];

type Parsed<T> = Result<T, SqlError>;
type Spanned = (Expression, Range<usize>);

pub fn parse(text: &str, parse_time: TimeParser<'_>) -> Parsed<Query> {
    check_length(text)?;
    SqlParser { input: SqlScanner::new(text), parse_time, names_are_fields: false, depth: 0 }.query()
}

/// Parses a `--where` condition, in which bare names refer to JSON fields of the value rather than to columns.
pub fn parse_fields(text: &str) -> Parsed<Expression> {
    check_length(text)?;
    SqlParser { input: SqlScanner::new(text), parse_time: &|_| None, names_are_fields: true, depth: 0 }
        .field_condition()
}

fn check_length(text: &str) -> Parsed<()> {
    if text.len() > QUERY_BYTES_MAX {
        return Err(error(
            text.floor_char_boundary(QUERY_BYTES_MAX)..text.len(),
            format!("The query is longer than {QUERY_BYTES_MAX} bytes. Shorten it."),
            format!("查询超过 {QUERY_BYTES_MAX} 字节。请缩短。"),
        ));
    }
    Ok(())
}

struct SqlParser<'a> {
    input: SqlScanner<'a>,
    parse_time: TimeParser<'a>,
    names_are_fields: bool,
    depth: usize,
}

impl SqlParser<'_> {
    fn query(&mut self) -> Parsed<Query> {
        let mut query = Query::default();
        if self.input.keyword("select") {
            self.select_list(&mut query)?;
            if !self.input.keyword("from") {
                return Err(self.input.expected("a comma, or “from” and the topic", "逗号，或“from”和主题名"));
            }
            query.topic = Some(self.topic()?);
        }

        if self.input.keyword("where") || query.topic.is_none() {
            query.condition = Some(self.condition(true)?);
        }

        if self.input.keyword("order") {
            self.order(&mut query)?;
        }

        if self.input.keyword("limit") {
            let missing = self.input.expected("a number of rows from 1 on", "不小于 1 的行数");
            let limit = self.input.number().and_then(|digits| digits.parse().ok()).filter(|limit| *limit > 0);
            query.limit = Some(limit.ok_or(missing)?);
        }

        self.input.sign(";");
        match self.input.word().to_ascii_lowercase().as_str() {
            _ if self.input.rest().is_empty() => Ok(query),
            word @ ("group" | "join" | "having" | "union" | "offset") => Err(self.input.error(
                format!("This SQL has no “{word}” clause. Export the rows to process them further."),
                format!("此 SQL 不支持“{word}”子句。请导出结果后再处理。"),
            )),
            _ if query.limit.is_some() => Err(self.input.expected("nothing more", "查询的结尾")),
            _ if query.condition.is_none() => Err(self.input.expected("“where” or “limit”", "“where”或“limit”")),
            _ => Err(self.input.expected("“and”, “or”, “order by” or “limit”", "“and”、“or”、“order by”或“limit”")),
        }
    }

    fn select_list(&mut self, query: &mut Query) -> Parsed<()> {
        if self.input.keyword("count") {
            ["(", "*", ")"].iter().try_for_each(|sign| self.input.expect(sign))?;
            self.alias()?;
            query.counts = true;
            return if self.input.rest().starts_with(',') { Err(self.count_error()) } else { Ok(()) };
        }

        let first = self.input.position;
        loop {
            let start = self.input.position;
            if self.input.sign("*") {
                query.columns.extend(Query::all_columns().columns);
            } else {
                let expression = self.condition(false)?;
                let typed = self.input.text_since(start).replace('`', "");
                query.columns.push((self.alias()?.unwrap_or(typed), expression));
            }
            if query.columns.len() > COLUMNS_MAX {
                let english = format!("Select at most {COLUMNS_MAX} columns.");
                return Err(error(self.input.since(start), english, format!("最多可选择 {COLUMNS_MAX} 列。")));
            }
            if !self.input.sign(",") {
                break;
            }
        }

        if self.input.text_since(first) == "*" {
            query.columns.clear();
        }
        Ok(())
    }

    fn count_error(&self) -> SqlError {
        self.input
            .error("count(*) must be the only column. Remove the others.", "count(*) 必须是唯一的列。请删除其他列。")
    }

    fn alias(&mut self) -> Parsed<Option<String>> {
        let is_announced = self.input.keyword("as");
        if let Some(name) = self.input.quoted(NAME_QUOTES)? {
            return Ok(Some(name));
        }
        let word = self.input.word();
        let after = self.input.rest()[word.len()..].trim_start();
        // Without `as`, a word is an alias only if a comma or `from` follows it. Otherwise it may be a mistyped `from`.
        let is_in_place =
            after.starts_with(',') || after.get(..4).is_some_and(|next| next.eq_ignore_ascii_case("from"));
        if !word.is_empty() && !is_clause(word) && (is_announced || is_in_place) {
            return Ok(Some(self.input.take(word.len()).to_owned()));
        }
        if is_announced { Err(self.input.expected("a name for the column", "列的别名")) } else { Ok(None) }
    }

    fn topic(&mut self) -> Parsed<String> {
        let missing = self.input.expected("the name of a topic", "主题名");
        let is_legal = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
        let name = self.input.quoted(NAME_QUOTES)?.unwrap_or_else(|| self.input.take_while(is_legal).to_owned());
        if name.is_empty() { Err(missing) } else { Ok(name) }
    }

    /// Parses the rest of an `order by` clause.
    fn order(&mut self, query: &mut Query) -> Parsed<()> {
        self.input.expect("by")?;
        let start = self.input.position;
        let Ok((Expression::Column(column @ (Column::Timestamp | Column::Offset)), _)) = self.operand() else {
            return Err(error(
                self.input.since(start),
                "Rows follow the order of the log. Write “order by timestamp” or “order by offset”, with or without “desc”.",
                "结果按日志顺序排列。请写“order by timestamp”或“order by offset”，可加“desc”。",
            ));
        };
        query.orders_by_offset = column == Column::Offset;
        query.is_descending = Some(!self.input.keyword("asc") && self.input.keyword("desc"));
        Ok(())
    }

    /// Parses predicates joined by `or` and `and`. `needs_truth` is true for a filter, which must be boolean, and false
    /// for a selected column, which may be any value.
    fn condition(&mut self, needs_truth: bool) -> Parsed<Expression> {
        let mut any = Vec::new();
        while any.is_empty() || self.input.keyword("or") {
            let mut all = vec![self.negation(needs_truth)?];
            while self.input.keyword("and") {
                all.push(self.negation(true)?);
            }
            any.push(if all.len() == 1 { all.remove(0) } else { Expression::All(all) });
        }
        Ok(if any.len() == 1 { any.remove(0) } else { Expression::Any(any) })
    }

    fn negation(&mut self, needs_truth: bool) -> Parsed<Expression> {
        if self.depth == DEPTH_MAX {
            return Err(self.input.error(
                format!("The condition is nested more than {DEPTH_MAX} deep. Remove parentheses."),
                format!("条件嵌套超过 {DEPTH_MAX} 层。请减少括号。"),
            ));
        }

        self.depth += 1;
        let expression = if self.prefix("not") {
            Expression::Not(Box::new(self.negation(true)?))
        } else if self.input.sign("(") {
            let inner = self.condition(needs_truth)?;
            self.input.expect(")")?;
            inner
        } else if self.names_are_fields && !self.input.rest().starts_with("value->") {
            self.field_predicate()?
        } else {
            self.predicate(needs_truth)?
        };
        self.depth -= 1;
        Ok(expression)
    }

    fn predicate(&mut self, needs_truth: bool) -> Parsed<Expression> {
        let left = self.operand()?;
        if let Some((_, comparison)) = SIGNS.iter().find(|(sign, _)| self.input.sign(sign)) {
            let right = self.operand()?;
            return self.comparison(left, *comparison, right);
        }

        let is_null_test = self.input.keyword("is");
        let is_negated = self.input.keyword("not");
        let ignores_case = self.input.word().eq_ignore_ascii_case("ilike");
        let predicate = if is_null_test {
            self.input.expect("null")?;
            Expression::IsNull(Box::new(left.0))
        } else if self.input.keyword("in") {
            let list = self.list(&left.0)?;
            Expression::In(Box::new(left.0), Box::new(LiteralList::new(list)))
        } else if self.input.keyword("between") {
            let low = self.operand()?;
            self.input.expect("and")?;
            let high = self.operand()?;
            let at_least = self.comparison(left.clone(), Comparison::AtLeast, low)?;
            Expression::All(vec![at_least, self.comparison(left, Comparison::AtMost, high)?])
        } else if self.input.keyword("like") || self.input.keyword("ilike") {
            Expression::Like(Box::new(left.0), self.pattern(ignores_case)?)
        } else {
            let may_be_truth = matches!(left.0, Expression::Field { .. } | Expression::Literal(SqlValue::Boolean(_)));
            if is_negated || needs_truth && !may_be_truth {
                let english = "a comparison, “in”, “between”, “like” or “is null”";
                return Err(self.input.expected(english, "比较运算符、“in”、“between”、“like”或“is null”"));
            }
            left.0
        };
        Ok(if is_negated { Expression::Not(Box::new(predicate)) } else { predicate })
    }

    fn comparison(&self, left: Spanned, comparison: Comparison, right: Spanned) -> Parsed<Expression> {
        let (left, comparison, right) = match left.0 {
            Expression::Literal(_) => (right.0, comparison.mirrored(), left),
            _ => (left.0, comparison, right),
        };
        let right = match right {
            (Expression::Literal(literal), span) => Expression::Literal(self.literal_for(&left, literal, span)?),
            (other, _) => other,
        };
        Ok(Expression::Compare(Box::new(left), comparison, Box::new(right)))
    }

    /// Converts a literal to the type of the column that it is compared with.
    fn literal_for(
        &self,
        operand: &Expression,
        literal: SqlValue<'static>,
        span: Range<usize>,
    ) -> Parsed<SqlValue<'static>> {
        match (operand, literal) {
            (_, SqlValue::Null) => Err(error(
                span,
                "No value equals null. Write “is null” or “is not null”.",
                "请写“is null”或“is not null”。",
            )),
            (Expression::Column(Column::Timestamp), SqlValue::Text(text)) => {
                (self.parse_time)(&text).map(SqlValue::Time).ok_or_else(|| {
                    let examples = "'2026-01-31', '2026-01-31 12:00', '2026-01-31T12:00:00Z', '-1h'";
                    error(
                        span,
                        format!("This is not a valid time. Examples: {examples}."),
                        format!("无法识别此时间。示例：{examples}。"),
                    )
                })
            }
            // The time parser also handles numbers, so that ten digits mean seconds here as they do elsewhere.
            (Expression::Column(Column::Timestamp), number @ (SqlValue::Integer(_) | SqlValue::Number(_))) => {
                let time = (self.parse_time)(&number.text());
                Ok(time.map_or(number, SqlValue::Time))
            }
            (Expression::Column(Column::Partition | Column::Offset | Column::Size), SqlValue::Text(text)) => {
                text.parse().map(SqlValue::Integer).map_err(|_| error(span, "Write a number here.", "此处应为数字。"))
            }
            (_, literal) => Ok(literal),
        }
    }

    fn list(&mut self, operand: &Expression) -> Parsed<Vec<SqlValue<'static>>> {
        self.input.expect("(")?;
        let mut list = Vec::new();
        while list.is_empty() || self.input.sign(",") {
            let start = self.input.position;
            let literal =
                self.literal()?.ok_or_else(|| self.input.expected("a number or a 'text'", "数字或 '文本'"))?;
            list.push(self.literal_for(operand, literal, self.input.since(start))?);
        }
        self.input.expect(")")?;
        Ok(list)
    }

    /// Parses a `like` pattern and compiles it to a regular expression, which matches in linear time.
    fn pattern(&mut self, ignores_case: bool) -> Parsed<Regex> {
        let start = self.input.position;
        let typed = self.text("a pattern such as '%text%'", "形如 '%文本%' 的模式")?;

        let mut parts = vec![r"\A".to_owned()];
        let mut letters = typed.chars();
        const ANY_BYTES: &str = "(?s-u:.)*";
        while let Some(letter) = letters.next() {
            parts.push(match letter {
                '%' => ANY_BYTES.to_owned(),
                '_' => "(?s:.)".to_owned(),
                '\\' => regex::escape(&letters.next().unwrap_or('\\').to_string()),
                other => regex::escape(&other.to_string()),
            });
        }
        parts.push(r"\z".to_owned());

        // Drop a leading or trailing `%` together with its anchor, so that the regex crate can search for the literal
        // text directly.
        let pattern = parts.concat();
        let pattern = pattern.strip_prefix(&format!(r"\A{ANY_BYTES}")).unwrap_or(&pattern);
        let pattern = pattern.strip_suffix(&format!(r"{ANY_BYTES}\z")).unwrap_or(pattern);
        Regex::new(&format!("{}{pattern}", if ignores_case { "(?i)" } else { "" }))
            .map_err(|_| error(self.input.since(start), "The pattern is too large. Shorten it.", "模式过大。请缩短。"))
    }

    fn text(&mut self, english: &str, chinese: &str) -> Parsed<String> {
        self.input.quoted(TEXT_QUOTES)?.ok_or_else(|| self.input.expected(english, chinese))
    }

    fn literal(&mut self) -> Parsed<Option<SqlValue<'static>>> {
        let start = self.input.position;
        if self.input.sign("x'") || self.input.sign("X'") {
            let digits = self.input.take_while(|letter| letter.is_ascii_hexdigit());
            self.input.expect("'")?;
            let odd =
                |_| error(self.input.since(start), "Write two digits for each byte.", "每个字节应写两位十六进制数。");
            return Ok(Some(SqlValue::Bytes(hex::decode(digits).map_err(odd)?.into())));
        }

        if let Some(text) = self.input.quoted(TEXT_QUOTES)? {
            return Ok(Some(SqlValue::Text(text.into())));
        }
        if let Some(digits) = self.input.number() {
            return Ok(Some(
                digits.parse().map_or_else(|_| SqlValue::Number(digits.to_owned().into()), SqlValue::Integer),
            ));
        }
        let words = [("null", SqlValue::Null), ("true", SqlValue::Boolean(true)), ("false", SqlValue::Boolean(false))];
        Ok(words.into_iter().find(|(word, _)| self.input.keyword(word)).map(|(_, value)| value))
    }

    fn operand(&mut self) -> Parsed<Spanned> {
        let start = self.input.position;
        if let Some(literal) = self.literal()? {
            return Ok((Expression::Literal(literal), self.input.since(start)));
        }

        let mut operand = Expression::Column(self.column()?);
        let has_fields = matches!(operand, Expression::Column(Column::Key | Column::Value | Column::Headers));
        if matches!(operand, Expression::Column(Column::Headers)) && self.input.sign("[") {
            operand = Expression::Header(self.text("a header's name in quotes", "带引号的消息头名称")?);
            self.input.expect("]")?;
        }
        if has_fields && self.input.rest().starts_with('.') {
            return Err(self.input.error("Write a field as value->'$.name'.", "字段请写成 value->'$.name'。"));
        }

        let mut steps = Vec::new();
        let mut unquotes = None;
        while has_fields && self.input.sign("->") {
            unquotes = Some(self.input.sign(">"));
            steps.extend(self.path()?);
            if steps.len() > DEPTH_MAX {
                let english = format!("The path has more than {DEPTH_MAX} steps. Shorten it.");
                return Err(error(self.input.since(start), english, format!("路径超过 {DEPTH_MAX} 级。请缩短。")));
            }
        }

        if let Some(unquotes) = unquotes {
            operand = Expression::Field { of: Box::new(operand), field: FieldPath::of_steps(steps).into(), unquotes };
        }
        Ok((operand, self.input.since(start)))
    }

    fn column(&mut self) -> Parsed<Column> {
        let start = self.input.position;
        let word = self.input.word();
        if self.names_are_fields && word != "value" {
            return Err(self.only_fields_error());
        }

        let name = match self.input.quoted(&['`'])? {
            Some(name) => name,
            None if word.eq_ignore_ascii_case("count") => return Err(self.count_error()),
            None if word.is_empty() || is_clause(word) => {
                return Err(self.input.expected("a column or a value", "列名或值"));
            }
            None => self.input.take(word.len()).to_owned(),
        };
        if self.input.rest().starts_with('(') {
            return Err(error(
                self.input.since(start),
                format!("This SQL has no function {name}(), only count(*). Export the rows to process them further."),
                format!("此 SQL 不支持 {name}() 函数，仅支持 count(*)。请导出结果后再处理。"),
            ));
        }

        let known = Column::ALL.iter().find(|(known, _)| known.eq_ignore_ascii_case(&name));
        known.map(|(_, column)| *column).ok_or_else(|| {
            let all = Column::ALL.map(|(name, _)| name).join(", ");
            error(
                self.input.since(start),
                format!(
                    "There is no column {name}. Write value->'$.{name}' for a field, or '{name}' for a text. \
                     Columns: {all}."
                ),
                format!("没有 {name} 这一列。字段请写 value->'$.{name}'，文本请写 '{name}'。可用的列：{all}。"),
            )
        })
    }

    /// Parses the JSON path after `->`: either MySQL's `'$.items[0].price'`, or a single name or index as in
    /// PostgreSQL.
    fn path(&mut self) -> Parsed<Vec<String>> {
        let start = self.input.position;
        if let Some(index) = self.input.number() {
            return Ok(vec![index.to_owned()]);
        }
        let typed = self.text("a path such as '$.city'", "形如 '$.city' 的路径")?;
        let Some(path) = typed.strip_prefix('$') else { return Ok(vec![typed]) };
        path_steps(path).ok_or_else(|| {
            let examples = r#"'$.to.city', '$.items[0].price', '$."a name"'"#;
            let english = format!("A path names one field, without wildcards. Examples: {examples}.");
            error(self.input.since(start), english, format!("路径须指向单个字段，不支持通配符。示例：{examples}。"))
        })
    }
}

fn is_clause(word: &str) -> bool {
    CLAUSES.iter().any(|clause| clause.eq_ignore_ascii_case(word))
}

/// Splits the part of a JSON path after its `$` into names and indexes. Returns `None` if it is malformed or has a
/// wildcard.
fn path_steps(mut path: &str) -> Option<Vec<String>> {
    let mut steps = Vec::new();
    while !path.is_empty() {
        let (step, rest) = if let Some(quoted) = path.strip_prefix(".\"") {
            quoted.split_once('"')?
        } else if let Some(quoted) = path.strip_prefix("[\"") {
            quoted.split_once("\"]")?
        } else if let Some(index) = path.strip_prefix('[') {
            index.split_once(']').filter(|(index, _)| index.parse::<usize>().is_ok())?
        } else {
            let name = path.strip_prefix('.')?;
            Some(name.split_at(name.find(['.', '[']).unwrap_or(name.len())))
                .filter(|(name, _)| !["", "*"].contains(name))?
        };
        steps.push(step.to_owned());
        path = rest;
    }
    Some(steps)
}
