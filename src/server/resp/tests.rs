use super::*;

const LIMITS: CommandLimits = CommandLimits {
    argument: 10,
    command: 5 * ARGUMENT_OVERHEAD,
};

/// The words of a command, and its length.
type Read<'i> = Option<(Vec<&'i [u8]>, usize)>;

fn read(input: &[u8]) -> Result<Read<'_>, ProtocolError> {
    let mut parser = RespParser::default();
    let outcome = parser.parse(input, LIMITS)?;
    let words = || {
        parser
            .arguments
            .iter()
            .map(|range| &input[range.clone()])
            .collect()
    };
    Ok(match outcome {
        Parsed::Command(length) => Some((words(), length)),
        Parsed::Incomplete(needed) => {
            assert!(needed > input.len(), "{input:?}");
            None
        }
    })
}

/// No prefix of a command is parsed as a command.
#[test]
fn a_command_is_read_when_it_is_whole() {
    let commands: [(&[u8], &[&[u8]]); 5] = [
        (b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n", &[b"GET", b"a"]),
        (b"*1\r\n$6\r\n\r\n$1\r\n\r\n", &[b"\r\n$1\r\n"]),
        (b"*1\r\n$0\r\n\r\n", &[b""]),
        (b"*0\r\n", &[]),
        (b"  get  a \r\n", &[b"get", b"a"]),
    ];
    for (input, words) in commands {
        for length in 0..input.len() {
            assert_eq!(read(&input[..length]), Ok(None), "{length} of {input:?}");
        }
        let more = [input, b"*1\r\n"].concat();
        assert_eq!(read(&more), Ok(Some((words.to_vec(), input.len()))));
    }
}

/// The bytes that have been read are overwritten, so a parser that reads them again fails.
#[test]
fn an_argument_is_read_once_however_the_command_is_cut() {
    let mut parser = RespParser::default();
    let first = parser.parse(b"*2\r\n$3\r\nGET\r\n$1\r", LIMITS);
    assert_eq!(first, Ok(Parsed::Incomplete(17)));
    let second = parser.parse(b"*............$1\r\na\r\n", LIMITS);
    assert_eq!(second, Ok(Parsed::Command(20)));
    assert_eq!(parser.arguments, [8..11, 17..18]);
}

#[test]
fn malformed_input_is_refused_before_it_is_complete() {
    for (input, error) in [
        ("*6\r\n", ProtocolError::Command { max: 160 }),
        (
            "*9223372036854775807\r\n",
            ProtocolError::Command { max: 160 },
        ),
        ("*5\r\n$0\r\n", ProtocolError::Command { max: 160 }),
        ("a b c d e\n", ProtocolError::Command { max: 160 }),
        ("*1\r\n$11\r\n", ProtocolError::Argument { max: 10 }),
        ("*1\r\n:1\r\n", ProtocolError::Expected { found: b':' }),
        ("*1\r\n$-1\r\n", ProtocolError::Length),
        ("*1\r\n$x\r\n", ProtocolError::Length),
        ("*1\r\n$1\r\nab\r\n", ProtocolError::Length),
        ("*99999999999999999999999", ProtocolError::Count),
        ("*999999999999999999999\r\n", ProtocolError::Count),
        ("*1\r\n$999999999999999999999\r\n", ProtocolError::Length),
        ("*1\rx", ProtocolError::Count),
    ] {
        assert_eq!(read(input.as_bytes()), Err(error), "{input:?}");
        assert!(error.to_string().starts_with("ERR "));
    }
    let long = vec![b'a'; MAX_LINE];
    assert_eq!(read(&long), Err(ProtocolError::Line));
}

#[test]
fn replies_are_those_of_the_version_that_was_asked_for() {
    let mut replies = Replies::default();
    replies.nil();
    replies.map(1);
    replies.text("a");
    replies.number(-2);
    replies.error("ERR two\r\nlines");
    assert_eq!(
        replies.bytes,
        b"$-1\r\n*2\r\n$1\r\na\r\n:-2\r\n-ERR two  lines\r\n"
    );
    replies.bytes.clear();
    replies.is_resp3 = true;
    replies.nil();
    replies.map(1);
    assert_eq!(replies.bytes, b"_\r\n%1\r\n");
}
