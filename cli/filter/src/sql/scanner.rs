//! Scans the words, operators, numbers and quoted strings of a query on demand, and creates errors that point at them.

use std::ops::Range;

use super::SqlError;

pub struct SqlScanner<'a> {
    text: &'a str,
    /// The byte offset of the next token. It never points at whitespace.
    pub position: usize,
    /// The end of the previous token.
    end: usize,
}

fn is_word_letter(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}

pub fn error(span: Range<usize>, english: impl Into<String>, chinese: impl Into<String>) -> SqlError {
    SqlError { span, english: english.into(), chinese: chinese.into() }
}

impl<'a> SqlScanner<'a> {
    pub fn new(text: &'a str) -> Self {
        Self { text, position: 0, end: 0 }
    }

    pub fn rest(&self) -> &'a str {
        &self.text[self.position..]
    }

    /// Returns the byte range from `start` to the end of the previous token.
    pub fn since(&self, start: usize) -> Range<usize> {
        start..self.end.max(start)
    }

    pub fn text_since(&self, start: usize) -> &'a str {
        &self.text[self.since(start)]
    }

    pub fn take(&mut self, length: usize) -> &'a str {
        let (token, rest) = self.rest().split_at(length);
        self.end = self.position + length;
        self.position = self.text.len() - rest.trim_start().len();
        token
    }

    pub fn take_while(&mut self, accepts: impl Fn(char) -> bool) -> &'a str {
        self.take(self.rest().find(|letter| !accepts(letter)).unwrap_or(self.rest().len()))
    }

    /// Returns the next word without consuming it. The result is empty if the next token is not a word.
    pub fn word(&self) -> &'a str {
        self.rest().split(|letter| !is_word_letter(letter)).next().unwrap_or_default()
    }

    pub fn keyword(&mut self, keyword: &str) -> bool {
        let is_next = self.word().eq_ignore_ascii_case(keyword);
        is_next && !self.take(keyword.len()).is_empty()
    }

    pub fn sign(&mut self, sign: &str) -> bool {
        self.rest().starts_with(sign) && !self.take(sign.len()).is_empty()
    }

    /// Consumes the keyword or punctuation `token`, and fails if something else comes next.
    pub fn expect(&mut self, token: &str) -> Result<(), SqlError> {
        let is_found = if token.starts_with(is_word_letter) { self.keyword(token) } else { self.sign(token) };
        if is_found { Ok(()) } else { Err(self.expected(&format!("“{token}”"), &format!("“{token}”"))) }
    }

    /// Reads a string enclosed in one of `quotes`, in which a doubled quote stands for itself. Returns `None` if no
    /// quote comes next.
    pub fn quoted(&mut self, quotes: &[char]) -> Result<Option<String>, SqlError> {
        let rest = self.rest();
        let Some(quote) = rest.chars().next().filter(|first| quotes.contains(first)) else { return Ok(None) };
        let mut text = String::new();
        let mut letters = rest.char_indices().skip(1).peekable();
        while let Some((index, letter)) = letters.next() {
            if letter == quote && letters.next_if(|(_, next)| *next == quote).is_none() {
                self.take(index + 1);
                return Ok(Some(text));
            }
            text.push(letter);
        }
        Err(error(
            self.position..self.text.len(),
            format!("The closing {quote} is missing. Inside a text, write the quote twice."),
            format!("缺少结尾的 {quote}。文本中的引号请连写两次。"),
        ))
    }

    /// Reads a number in the form that JSON allows.
    pub fn number(&mut self) -> Option<&'a str> {
        let rest = self.rest();
        let mut previous = 'e';
        let length = rest.find(|letter: char| {
            let is_sign = matches!((previous, letter), ('e' | 'E', '-' | '+'));
            previous = letter;
            !(is_sign || letter == '.' || is_word_letter(letter))
        });
        let token = &rest[..length.unwrap_or(rest.len())];
        let is_json = || serde_json::from_str::<&serde_json::value::RawValue>(token).is_ok();
        (crate::number::is_number(token) && is_json()).then(|| self.take(token.len()))
    }

    /// Returns an error that points at the next token.
    pub fn error(&self, english: impl Into<String>, chinese: impl Into<String>) -> SqlError {
        let length = self.word().len().max(self.rest().chars().next().map_or(0, char::len_utf8));
        error(self.position..self.position + length, english, chinese)
    }

    pub fn expected(&self, english: &str, chinese: &str) -> SqlError {
        if self.rest().starts_with(['‘', '’', '“', '”', '，', '（', '）']) {
            return self
                .error("Type quotes, commas and parentheses as ' , ( ).", "请使用半角的引号、逗号和括号：' , ( )。");
        }
        if self.rest().is_empty() {
            self.error(format!("The query ends too early. Add {english}."), format!("查询不完整。请补上{chinese}。"))
        } else {
            self.error(format!("Write {english} here."), format!("此处应为{chinese}。"))
        }
    }
}
