//! The annotations that say when a request is sent again.

use engenho_gateway_config::NextUpstream;

use crate::translate::reader::Reader;
use crate::translate::report::Problem;

const CODES: [u16; 7] = [403, 404, 429, 500, 502, 503, 504];

/// After an invalid value no request is sent twice, because the value may have been meant to forbid that.
pub(crate) fn read(reader: &mut Reader<'_>, retries_non_idempotent: bool) -> NextUpstream {
    let before = reader.refusals.len();
    let (mut next, mut is_off) = reader.read("proxy-next-upstream", conditions).unwrap_or_default();
    next.non_idempotent |= retries_non_idempotent;
    next.tries = reader.number("proxy-next-upstream-tries").unwrap_or(next.tries);
    next.timeout_ms = reader.seconds_as_ms("proxy-next-upstream-timeout").unwrap_or(0);
    for problem in reader.refusals.split_off(before) {
        let message = format!("{}; no request is sent twice", problem.message);
        reader.ignored.push(Problem::new(problem.reason, message));
        is_off = true;
    }
    if is_off {
        next.tries = 1;
    }
    next
}

/// Also returns whether the list has `off`, which overrides the rest.
fn conditions(text: &str) -> Result<(NextUpstream, bool), String> {
    let (mut next, mut is_off) = (NextUpstream::DEFAULT, false);
    next.on_error = false;
    for word in text.split_whitespace() {
        match word {
            "off" => is_off = true,
            "error" => next.on_error = true,
            "timeout" => next.on_timeout = true,
            "invalid_header" => next.on_invalid_header = true,
            "non_idempotent" => next.non_idempotent = true,
            _ => {
                let code = CODES.into_iter().find(|code| word == format!("http_{code}"));
                let code = code.ok_or_else(|| format!("{word:?} is not a condition such as error, http_503 or off"))?;
                if !next.codes.contains(&code) {
                    next.codes.push(code);
                }
            }
        }
    }
    Ok((next, is_off))
}
