//! The errors in a transaction's input. Each message names the rule and the way out.

#[derive(Debug, thiserror::Error)]
pub(super) enum TxnInputError {
    #[error("line {number}: {error}")]
    Line { number: usize, error: TxnLineError },
    #[error("stdin is empty; `stele txn --help` shows how to write a transaction")]
    Empty,
    #[error(
        "the input ends too early; end each of the three parts with an empty line, also an empty part"
    )]
    Incomplete,
    #[error("canceled; on a terminal, end each of the three parts with an empty line")]
    Canceled,
    #[error("cannot read the transaction: {0}")]
    Io(#[from] std::io::Error),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum TxnLineError {
    #[error(r#"the input must be UTF-8; convert it, or write other bytes like "\xff""#)]
    Encoding,
    #[error("the terminal has cut this long line; pass the transaction in a file")]
    TooLong,
    #[error(r#"a line must end with LF or CRLF; write any other carriage return as "\r""#)]
    CarriageReturn,
    #[error("the third empty line has ended the transaction; put only one between its parts")]
    AfterEnd,
    #[error("requests must follow an empty line, even if there are no compares; add one above")]
    RequestAmongCompares,
    #[error("compares must come before the first empty line; remove the empty lines above")]
    CompareAmongRequests,
    #[error(r#"expected one compare, with key and operand in quotes, such as mod("key") = "7""#)]
    NotACompare,
    #[error("unknown compare target {0:?}; use value, version, create, mod or lease")]
    Target(String),
    #[error("unknown operator {0:?}; use =, !=, < or >")]
    Operator(String),
    #[error(r#"{0:?} is not a revision or a version; write a decimal number, such as "7""#)]
    Number(String),
    #[error(r#"{0:?} is not a lease ID; write it in hex, or "0" for no lease"#)]
    Lease(String),
    #[error("unknown request {0:?}; use put, get or del")]
    UnknownRequest(String),
    #[error(r#"put needs a key and a value; "" is the empty value"#)]
    MissingValue,
    #[error("{0}")]
    Arguments(String),
    #[error(r#"the quote {0} must be closed on the same line; write a line break as "\n""#)]
    UnclosedQuote(char),
    #[error(r#"quotes must enclose a whole word; within double quotes, write a quote as \""#)]
    QuoteWithinWord,
    #[error(r#"{0:?} is not a plain quote or space; replace it, or put the word in "quotes""#)]
    Typographic(char),
    #[error(r"invalid escape after a backslash; write a backslash as \\, or use single quotes")]
    Escape,
}
