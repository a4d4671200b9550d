//! A parser for the subset of PromQL that our alerts and panels use. It rejects everything else, because a typo in an
//! alert would otherwise be noticed only during an incident.
//!
//! ```text
//! expression  term { operator term }
//! term        number | ( expression ) | aggregation [by (label, …)] (expression)
//!             | function (expression, …) | metric [{label="value", …}] [[5m]]
//! ```

use std::collections::BTreeSet;

/// A metric that an expression selects, and the labels that it must have: those in its matchers and those by which it
/// is grouped.
#[derive(Debug, PartialEq, Eq)]
pub struct Selector {
    pub metric: String,
    pub labels: BTreeSet<String>,
}

const AGGREGATIONS: [&str; 4] = ["avg", "max", "min", "sum"];

/// Functions that take a range vector.
const RANGE_FUNCTIONS: [&str; 5] = ["delta", "increase", "predict_linear", "rate", "resets"];

/// Functions that take no range vector.
const INSTANT_FUNCTIONS: [&str; 3] = ["abs", "histogram_quantile", "time"];

const OPERATORS: [&str; 13] =
    ["==", "!=", ">=", "<=", ">", "<", "+", "-", "*", "/", "and", "or", "unless"];

/// Returns the selectors of an expression, or a parse error.
pub fn selectors(expression: &str) -> Result<Vec<Selector>, String> {
    let mut parser = Parser {
        rest: expression.trim(),
        group_labels: Vec::new(),
        found: Vec::new(),
        in_range_function: false,
    };
    parser.expression()?;
    match parser.rest {
        "" => Ok(parser.found),
        rest => Err(format!("unexpected trailing input {rest:?}")),
    }
}

struct Parser<'a> {
    rest: &'a str,
    /// The labels of the enclosing `by` clauses.
    group_labels: Vec<String>,
    found: Vec<Selector>,
    /// Whether the parser is inside a function that takes a range vector.
    in_range_function: bool,
}

impl<'a> Parser<'a> {
    fn consume(&mut self, text: &str) -> bool {
        let remainder = self.rest.strip_prefix(text).map(str::trim_start);
        self.rest = remainder.unwrap_or(self.rest);
        remainder.is_some()
    }

    fn expect(&mut self, text: &str) -> Result<(), String> {
        match self.consume(text) {
            true => Ok(()),
            false => Err(format!("{text:?} is missing before {:?}", self.rest)),
        }
    }

    /// Consumes the longest prefix whose characters satisfy `is_part`.
    fn word(&mut self, is_part: impl Fn(char) -> bool) -> &'a str {
        let end = self.rest.find(|char| !is_part(char)).unwrap_or(self.rest.len());
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest.trim_start();
        word
    }

    fn name(&mut self) -> Result<&'a str, String> {
        let before = self.rest;
        match self.word(|char| char.is_ascii_alphanumeric() || char == '_' || char == ':') {
            "" => Err(format!("a name is missing before {before:?}")),
            name if name.starts_with(|char: char| char.is_ascii_digit()) => {
                Err(format!("invalid name {name:?}"))
            }
            name => Ok(name),
        }
    }

    fn expression(&mut self) -> Result<(), String> {
        loop {
            self.term()?;
            if !OPERATORS.into_iter().any(|operator| self.consume(operator)) {
                return Ok(());
            }
        }
    }

    fn term(&mut self) -> Result<(), String> {
        if self.consume("(") {
            self.expression()?;
            return self.expect(")");
        }
        if self.rest.starts_with(|char: char| char.is_ascii_digit()) {
            let number = self.word(|char| char.is_ascii_digit() || char == '.');
            return number
                .parse::<f64>()
                .map(drop)
                .map_err(|_| format!("invalid number {number:?}"));
        }
        let name = self.name()?;
        if AGGREGATIONS.contains(&name) {
            return self.aggregation();
        }
        match self.consume("(") {
            true => self.arguments(name),
            false => self.selector(name),
        }
    }

    fn aggregation(&mut self) -> Result<(), String> {
        let outer = self.group_labels.len();
        if self.consume("by") {
            self.expect("(")?;
            loop {
                let label = self.name()?.to_owned();
                self.group_labels.push(label);
                if !self.consume(",") {
                    break;
                }
            }
            self.expect(")")?;
        }
        self.expect("(")?;
        self.expression()?;
        self.group_labels.truncate(outer);
        self.expect(")")
    }

    fn arguments(&mut self, function: &str) -> Result<(), String> {
        let takes_range = RANGE_FUNCTIONS.contains(&function);
        if !takes_range && !INSTANT_FUNCTIONS.contains(&function) {
            return Err(format!("unknown function {function}"));
        }
        if self.consume(")") {
            return Ok(());
        }
        loop {
            let outer = std::mem::replace(&mut self.in_range_function, takes_range);
            self.expression()?;
            self.in_range_function = outer;
            if !self.consume(",") {
                return self.expect(")");
            }
        }
    }

    fn selector(&mut self, metric: &str) -> Result<(), String> {
        let mut labels: BTreeSet<String> = self.group_labels.iter().cloned().collect();
        if self.consume("{") {
            while !self.consume("}") {
                labels.insert(self.name()?.to_owned());
                if !["=~", "!~", "!=", "="].into_iter().any(|operator| self.consume(operator)) {
                    return Err(format!("a matcher is missing before {:?}", self.rest));
                }
                self.expect("\"")?;
                let (_, rest) = self.rest.split_once('"').ok_or("a quote is not closed")?;
                self.rest = rest.trim_start();
                self.consume(",");
            }
        }
        let has_range = self.consume("[");
        if has_range {
            let range = self.word(|char| char.is_ascii_alphanumeric());
            humantime::parse_duration(range).map_err(|reason| format!("[{range}]: {reason}"))?;
            self.expect("]")?;
        }
        if has_range != self.in_range_function {
            let expected =
                if self.in_range_function { "a range, such as [5m]" } else { "no range" };
            return Err(format!("{metric} takes {expected} here"));
        }
        self.found.push(Selector { metric: metric.to_owned(), labels });
        Ok(())
    }
}

#[test]
fn parser_accepts_valid_and_rejects_invalid_expressions() {
    let parse = |expression| {
        selectors(expression).map(|found| {
            let format_selector = |selector: Selector| {
                let labels: Vec<String> = selector.labels.into_iter().collect();
                format!("{}({})", selector.metric, labels.join(" "))
            };
            found.into_iter().map(format_selector).collect::<Vec<_>>()
        })
    };
    let parsed_as =
        |found: &[&str]| Ok(found.iter().map(|selector| selector.to_string()).collect());
    assert_eq!(parse("a == 0"), parsed_as(&["a()"]));
    assert_eq!(
        parse("sum by (x, le) (rate(a_bucket{b=\"c\"}[5m])) / a > 1.5"),
        parsed_as(&["a_bucket(b le x)", "a()"])
    );
    assert_eq!(parse("predict_linear(a[6h], 24 * 3600) < 0 and a < 9"), parsed_as(&["a()", "a()"]));
    for invalid in [
        "",
        "a ==",
        "sum(a",
        "rate(a)",
        "a[5m]",
        "rate(a[5])",
        "a{b}",
        "a{b=c}",
        "a{b=\"c}",
        "a b",
        "sum by () (a)",
        "no_such(a)",
        "1..2",
        "increase(a[1h]))",
    ] {
        assert!(selectors(invalid).is_err(), "invalid expression {invalid} was accepted");
    }
}
