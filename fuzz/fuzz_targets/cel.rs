//! Fuzzes CEL parsing, type checking and evaluation within the cost budget of one call.
#![no_main]

use engenho_cel::{Bindings, Budget, Environment, compile};
use engenho_fuzz::{ignore_parser_panics, seed_corpus};
use libfuzzer_sys::fuzz_target;

const OBJECT: &str =
    r#"{"metadata":{"name":"a","labels":{"b":"c"}},"spec":{"replicas":3,"list":[1,2.5,"x",null,true]}}"#;
const EXPRESSIONS: [&str; 20] = [
    "object.spec.replicas <= 5 && object.metadata.name.startsWith('a')",
    "has(object.spec.list) && object.spec.list.all(i, type(i) == int || i in ['x', null])",
    "object.metadata.labels.exists_one(k, object.metadata.labels[k] == 'c') ? 1u : 2u",
    "[1, 2, 3].map(i, i % 2 == 0, i * i).filter(i, i > 2).sum() == 4",
    "object.?spec.?none.orValue('d') + string(1.5) + 'x'.upperAscii()",
    "'a,b,c'.split(',').join('-').matches('^[a-c]+(-[a-c]){0,5}$')",
    "'abc'.findAll('[a-z]', 2).size() + 'abcabc'.lastIndexOf('b')",
    "quantity('1.5Gi').add(quantity('200Mi')).isGreaterThan(quantity('1G'))",
    "ip('10.0.0.1').family() == 4 && cidr('10.0.0.0/8').containsIP('10.1.2.3')",
    "url('https://a:80/b?c=d#e').getQuery()['c'][0].contains('d')",
    "timestamp('2024-02-29T12:00:00Z') + duration('36h5m1.5s') > timestamp(0)",
    "timestamp('2024-02-29T12:00:00Z').getDayOfYear('Europe/Berlin') + duration('1h').getMinutes()",
    "semver('1.2.3-a.1+b').isLessThan(semver('1.10.0'))",
    "format.named('dns1123Label').value().validate('A').value().size() > 0",
    "'%s %d %x %.3f %e %b %o'.format(['a', 1, 255, 1.5, 1e9, 5, 8])",
    "sets.contains([1, 2], [2]) && sets.intersects([1], [1.0]) && sets.equivalent([], [])",
    "authorizer.group('apps').resource('deployments').namespace('x').check('get').allowed()",
    "request.userInfo.groups.exists(g, g == 'x') || request.operation == 'CREATE'",
    "cel.bind(x, [[1, 2], [3]], x.transformList(i, v, v.size() * i)) == [0, 1]",
    "b'\\x00\\377' + bytes('é') != b'' && -9223372036854775808 / -1 > 0 || 1 / 0 == 0",
];

/// Returns the seeds: an expression, a NUL byte and a JSON object.
fn seeds() -> impl Iterator<Item = Vec<u8>> {
    EXPRESSIONS.iter().map(|text| format!("{text}\0{OBJECT}").into_bytes())
}

fuzz_target!(
    init: {
        ignore_parser_panics();
        seed_corpus(seeds());
    },
    |bytes: &[u8]| {
        let mut parts = bytes.splitn(2, |byte| *byte == 0);
        let expression = parts.next().and_then(|text| std::str::from_utf8(text).ok());
        let Some(expression) = expression else { return };
        let object = parts.next().map(serde_json::from_slice::<serde_json::Value>);
        let object = object.and_then(Result::ok).unwrap_or_default();
        let Ok(program) = compile(expression, &Environment::admission_policy(true, true)) else {
            return;
        };
        let bindings = ["object", "oldObject", "params", "request", "namespaceObject"]
            .into_iter()
            .fold(Bindings::new(), |bindings, name| bindings.with(name, &object));
        let _ = program.evaluate(&bindings, &mut Budget::per_call());
    }
);
