//! Tests whose expected values were recorded from kube-apiserver 1.34.3, through CRD validation rules.

use serde_json::json;

use super::evaluating::all;
use super::gives;
use crate::{Bindings, Budget, CompileError, Environment, compile, compile_new};

#[test]
fn timestamp_accessors_apply_time_zones() {
    const NEW_YEAR: &str = "2023-12-31T23:20:30.456Z";
    let fields = [
        "FullYear",
        "Month",
        "DayOfYear",
        "DayOfMonth",
        "Date",
        "DayOfWeek",
        "Hours",
        "Minutes",
        "Seconds",
        "Milliseconds",
    ];
    for (time, zone, wanted) in [
        (NEW_YEAR, "Europe/Berlin", "[2024,0,0,0,1,1,0,20,30,456]"),
        (NEW_YEAR, "Asia/Kathmandu", "[2024,0,0,0,1,1,5,5,30,456]"),
        (NEW_YEAR, "America/St_Johns", "[2023,11,364,30,31,0,19,50,30,456]"),
        (NEW_YEAR, "Pacific/Kiritimati", "[2024,0,0,0,1,1,13,20,30,456]"),
        (NEW_YEAR, "US/Central", "[2023,11,364,30,31,0,17,20,30,456]"),
        (NEW_YEAR, "Etc/GMT+5", "[2023,11,364,30,31,0,18,20,30,456]"),
        (NEW_YEAR, "EST5EDT", "[2023,11,364,30,31,0,18,20,30,456]"),
        (NEW_YEAR, "UTC", "[2023,11,364,30,31,0,23,20,30,456]"),
        (NEW_YEAR, "GMT", "[2023,11,364,30,31,0,23,20,30,456]"),
        (NEW_YEAR, "", "[2023,11,364,30,31,0,23,20,30,456]"),
        (NEW_YEAR, "Local", "[2023,11,364,30,31,0,23,20,30,456]"),
        (NEW_YEAR, "utc", "error: unknown time zone utc"),
        (NEW_YEAR, "europe/berlin", "error: unknown time zone europe/berlin"),
        (NEW_YEAR, "Europe/Nowhere", "error: unknown time zone Europe/Nowhere"),
        (NEW_YEAR, "../UTC", "error: time: invalid location name"),
        (NEW_YEAR, "/UTC", "error: time: invalid location name"),
        (NEW_YEAR, "a..b", "error: time: invalid location name"),
        (NEW_YEAR, "+02", "error: unknown time zone +02"),
        (NEW_YEAR, "+02:00", "[2024,0,0,0,1,1,1,20,30,456]"),
        (NEW_YEAR, "-5:30", "[2023,11,364,30,31,0,17,50,30,456]"),
        (NEW_YEAR, "-00:30", "[2023,11,364,30,31,0,22,50,30,456]"),
        (NEW_YEAR, "2:90", "[2024,0,0,0,1,1,2,50,30,456]"),
        (NEW_YEAR, "1:-30", "[2023,11,364,30,31,0,23,50,30,456]"),
        (NEW_YEAR, "-1:-30", "[2023,11,364,30,31,0,22,50,30,456]"),
        (NEW_YEAR, "300:00", "[2024,0,12,12,13,6,11,20,30,456]"),
        (NEW_YEAR, "9223372036854775807:00", "[2023,11,364,30,31,0,22,20,30,456]"),
        (
            NEW_YEAR,
            "9223372036854775808:00",
            "error: strconv.Atoi: parsing \"9223372036854775808\": value out of range",
        ),
        (
            NEW_YEAR,
            "99999999999999999999x:00",
            "error: strconv.Atoi: parsing \"99999999999999999999x\": value out of range",
        ),
        (
            NEW_YEAR,
            "9223372036854775808x:00",
            "error: strconv.Atoi: parsing \"9223372036854775808x\": invalid syntax",
        ),
        (NEW_YEAR, ":", "error: strconv.Atoi: parsing \"\": invalid syntax"),
        (NEW_YEAR, "1:", "error: strconv.Atoi: parsing \"\": invalid syntax"),
        (NEW_YEAR, "x:00", "error: strconv.Atoi: parsing \"x\": invalid syntax"),
        (
            NEW_YEAR,
            "1:2:3",
            "error: strconv.Atoi: parsing \"2:3\": invalid syntax",
        ),
        (NEW_YEAR, " 1:00", "error: strconv.Atoi: parsing \" 1\": invalid syntax"),
        (
            NEW_YEAR,
            "1_0:00",
            "error: strconv.Atoi: parsing \"1_0\": invalid syntax",
        ),
        (
            "2024-03-31T00:59:59.999Z",
            "Europe/Berlin",
            "[2024,2,90,30,31,0,1,59,59,999]",
        ),
        ("2024-03-31T01:00:00Z", "Europe/Berlin", "[2024,2,90,30,31,0,3,0,0,0]"),
        (
            "2024-10-27T00:59:59Z",
            "Europe/Berlin",
            "[2024,9,300,26,27,0,2,59,59,0]",
        ),
        ("2024-10-27T01:00:00Z", "Europe/Berlin", "[2024,9,300,26,27,0,2,0,0,0]"),
        ("1880-01-01T00:00:00Z", "Europe/Berlin", "[1880,0,0,0,1,4,0,53,28,0]"),
        ("2500-07-01T00:00:00Z", "Europe/Berlin", "[2500,6,181,0,1,4,2,0,0,0]"),
        (
            "2024-07-01T00:00:00-07:00",
            "Europe/Berlin",
            "[2024,6,182,0,1,1,9,0,0,0]",
        ),
        (
            "9999-12-31T23:59:59Z",
            "Australia/Sydney",
            "[10000,0,0,0,1,6,10,59,59,0]",
        ),
        (
            "0001-01-01T00:00:00Z",
            "America/New_York",
            "[0,11,365,30,31,0,19,3,58,0]",
        ),
        ("2011-12-30T10:00:00Z", "Pacific/Apia", "[2011,11,364,30,31,6,0,0,0,0]"),
        (
            "1969-04-27T06:59:59.5Z",
            "America/New_York",
            "[1969,3,116,26,27,0,1,59,59,500]",
        ),
    ] {
        let calls = fields.map(|field| format!("timestamp('{time}').get{field}('{zone}')"));
        assert_eq!(gives(&format!("[{}]", calls.join(", "))), wanted, "{time} in {zone}");
    }
}

#[test]
fn time_functions_match_upstream() {
    all(&[
        ("timestamp('2024-01-01T01:00:00+05:00').getHours()", "20"),
        (
            "timestamp(0).getHours(dyn(1))",
            "error: no such overload: getHours(google.protobuf.Timestamp, int)",
        ),
        ("duration('1.5s').getMilliseconds()", "1500"),
        ("duration('2562047h') + duration('2562047h')", "error: integer overflow"),
        (
            "duration('-2562047h') - duration('2562047h')",
            "error: integer overflow",
        ),
        (
            "timestamp('9999-01-01T00:00:00Z') - timestamp('0001-01-01T00:00:00Z')",
            "error: integer overflow",
        ),
    ]);
}

#[test]
fn comprehensions_match_upstream() {
    all(&[
        ("[1, 2, 2].existsOne(i, v, v == 2)", "false"),
        ("[1, 2, 2].exists_one(i, v, i == v)", "true"),
        ("[].existsOne(i, v, true)", "false"),
        ("{'a': 1, 'b': 2}.existsOne(k, v, k == 'b' && v == 2)", "true"),
        ("{'a': 1, 'b': 1}.exists_one(k, v, v == 1)", "false"),
        ("[1, 1, 0].existsOne(i, v, 1 / v == 1)", "error: division by zero"),
        ("[0, 1].existsOne(i, v, 1 / v == 1)", "error: division by zero"),
        ("[5, 6].existsOne(i, v, [true][v])", "error: index out of bounds: 6"),
        ("[5, 6].exists_one(v, [true][v])", "error: index out of bounds: 6"),
        ("[5, 6].filter(v, [true][v])", "error: index out of bounds: 6"),
        ("[5, 6].map(v, [true][v])", "error: index out of bounds: 5"),
        (
            "[5, 6].transformList(i, v, [true][v], v)",
            "error: index out of bounds: 6",
        ),
        ("[5, 6].transformMap(i, v, [true][v])", "error: index out of bounds: 5"),
        ("[5, 6].all(i, v, [true][v])", "error: index out of bounds: 5"),
        ("[1].existsOne(i, v, dyn(v))", "error: no such overload"),
        ("[3, 4].transformMap(i, v, v * 2)[1]", "8"),
        ("['a', 'b'].transformMapEntry(i, v, i > 0, {v: i})", "{\"b\":1}"),
        (
            "dyn(1).existsOne(i, v, true)",
            "error: unsupported comprehension range type: types.Int",
        ),
        (
            "dyn('a').all(i, v, true)",
            "error: unsupported comprehension range type: types.String",
        ),
        ("dyn(1).all(x, true)", "error: got 'types.Int', expected iterable type"),
        (
            "dyn(null).all(x, true)",
            "error: got 'types.Null', expected iterable type",
        ),
        (
            "dyn(true).all(x, true)",
            "error: got 'types.Bool', expected iterable type",
        ),
        (
            "dyn(1.5).all(x, true)",
            "error: got 'types.Double', expected iterable type",
        ),
        (
            "dyn(duration('1s')).all(x, true)",
            "error: got 'types.Duration', expected iterable type",
        ),
        (
            "dyn(optional.of(1)).all(x, true)",
            "error: got '*types.Optional', expected iterable type",
        ),
        (
            "dyn([dyn(optional.of(1)), dyn(2)]).unwrapOpt()",
            "error: value 2 is not optional",
        ),
    ]);
}

#[test]
fn list_extension_matches_upstream() {
    all(&[
        ("[1, 2, 3, 4].slice(1, 3)", "[2,3]"),
        ("[1, 2].slice(2, 2)", "[]"),
        (
            "[1, 2].slice(-1, 1)",
            "error: cannot slice(-1, 1), negative indexes not supported",
        ),
        (
            "[1, 2].slice(2, 1)",
            "error: cannot slice(2, 1), start index must be less than or equal to end index",
        ),
        ("[1, 2].slice(0, 3)", "error: cannot slice(0, 3), list is length 2"),
        ("[[1], [2, 3]].flatten()", "[1,2,3]"),
        ("[[[1]], [[2], [3]]].flatten()", "[[1],[2],[3]]"),
        ("[[[1]], [[2], [3]]].flatten(2)", "[1,2,3]"),
        ("[[1]].flatten(0)", "[[1]]"),
        ("[[1]].flatten(-1)", "error: level must be non-negative"),
        ("[dyn(1), dyn([2])].flatten()", "[1,2]"),
        ("dyn(1).flatten()", "error: no such overload: int.flatten()"),
        ("dyn(1).reverse()", "error: no such overload: reverse(int)"),
        ("dyn(1).sort()", "error: no such overload: sort"),
        ("lists.range(3)", "[0,1,2]"),
        ("lists.range(-1)", "[]"),
        ("[1, 2, 3].reverse()", "[3,2,1]"),
        ("[2, 1, 2, 3, 1].distinct()", "[2,1,3]"),
        ("[dyn(1), dyn(1u), dyn(1.0), dyn('1')].distinct()", "[1,\"1\"]"),
        ("[[1], [1], [2]].distinct()", "[[1],[2]]"),
        ("[3, 1, 2].sort()", "[1,2,3]"),
        ("['b', 'B', 'a'].sort()", "[\"B\",\"a\",\"b\"]"),
        ("[true, false].sort()", "[false,true]"),
        ("[].sort()", "[]"),
        (
            "[dyn(1), dyn(2u)].sort()",
            "error: list elements must have the same type",
        ),
        ("[dyn([1])].sort()", "error: list elements must be comparable"),
        ("[dyn(null)].sort()", "error: list elements must be comparable"),
        ("[2.5, double('NaN'), 1.5].sort().size()", "3"),
        (
            "['ccc', 'b', 'a', 'dd'].sortBy(x, x.size())",
            "[\"b\",\"a\",\"dd\",\"ccc\"]",
        ),
        ("[[2, 9], [3, 1]].sortBy(x, x.sortBy(y, y)[0])", "[[3,1],[2,9]]"),
        ("[].sortBy(x, x)", "[]"),
        (
            "lists.range(1000).sort().size()",
            "error: operation cancelled: actual cost limit exceeded",
        ),
    ]);
}

/// Returns the column and the message of the first issue.
fn first_issue(error: CompileError) -> String {
    match error {
        CompileError::Invalid { issues, .. } => format!("{}: {}", issues[0].column + 1, issues[0].message),
        other => other.to_string(),
    }
}

#[test]
fn new_expressions_fail_with_upstream_messages() {
    for (expression, wanted) in [
        (
            "[1].existsOne(x, x == 1)",
            "14: undeclared reference to 'existsOne' (in container '')",
        ),
        (
            "[1].exists_one(i, v, v)",
            "15: found no matching overload for '_?_:_' applied to '(int, int, int)'",
        ),
        ("[1].existsOne(i, i, true)", "18: duplicate variable name: i"),
        ("[1].existsOne(i, 1, true)", "18: argument must be a simple name"),
        (
            "[1].existsOne(i, __result__, true)",
            "18: iteration variable overwrites accumulator variable",
        ),
        (
            "[1].existsOne(__result__, __result__, true)",
            "27: duplicate variable name: __result__",
        ),
        (
            "[1].existsOne(i, v, i == 'a')",
            "23: found no matching overload for '_==_' applied to '(int, string)'",
        ),
        (
            "'a'.existsOne(i, v, true)",
            "1: expression of type 'string' cannot be range of a comprehension (must be list, map, or dynamic)",
        ),
        (
            "[1].all(__result__, true)",
            "9: iteration variable overwrites accumulator variable",
        ),
        ("[1].exists(1, true)", "12: argument must be a simple name"),
        ("[1].map(1, 1) == []", "9: argument is not an identifier"),
        ("[1].filter(1, true) == []", "12: argument is not an identifier"),
        (
            "[1].map(__result__, 1) == []",
            "9: iteration variable overwrites accumulator variable",
        ),
        (
            "[1].filter(x, x) == []",
            "11: found no matching overload for '_?_:_' applied to '(int, list(int), list(int))'",
        ),
        (
            "[1].transformMapEntry(i, v, v) == {}",
            "22: found no matching overload for 'cel.@mapInsert' applied to '(map(dyn, dyn), int)'",
        ),
        ("has(1)", "5: invalid argument to has() macro"),
        (
            "[1].sort() == [1]",
            "9: undeclared reference to 'sort' (in container '')",
        ),
        (
            "[1].sortBy(x, x) == [1]",
            "11: undeclared reference to 'sortBy' (in container '')",
        ),
        (
            "[1].slice(0, 1) == [1]",
            "10: undeclared reference to 'slice' (in container '')",
        ),
        (
            "[[1]].flatten() == [1]",
            "14: undeclared reference to 'flatten' (in container '')",
        ),
        (
            "[1].distinct() == [1]",
            "13: undeclared reference to 'distinct' (in container '')",
        ),
        (
            "[1].reverse() == [1]",
            "12: undeclared reference to 'reverse' (in container '')",
        ),
        (
            "lists.range(1) == [0]",
            "1: undeclared reference to 'lists' (in container '')",
        ),
        (
            "'a'.reverse() == 'a'",
            "12: undeclared reference to 'reverse' (in container '')",
        ),
        ("type(1) == dyn", "12: undeclared reference to 'dyn' (in container '')"),
        (
            "timestamp(0).getHours(1) == 0",
            "22: found no matching overload for 'getHours' applied to 'timestamp.(int)'",
        ),
        (
            "duration('1h').getHours('UTC') == 0",
            "24: found no matching overload for 'getHours' applied to 'duration.(string)'",
        ),
    ] {
        let error = compile_new(expression, &Environment::new()).expect_err(expression);
        assert_eq!(first_issue(error), wanted, "{expression}");
    }
}

#[test]
fn stored_expressions_fail_with_upstream_messages() {
    for (expression, wanted) in [
        (
            "[[1]].sort() == []",
            "11: found no matching overload for 'sort' applied to 'list(list(int)).()'",
        ),
        (
            "[1].flatten() == []",
            "12: found no matching overload for 'flatten' applied to 'list(int).()'",
        ),
        (
            "[1].sortBy(x, [x]) == []",
            "11: found no matching overload for '@sortByAssociatedKeys' applied to 'list(int).(list(list(int)))'",
        ),
        ("[1].sortBy(1, 1) == []", "12: argument is not an identifier"),
        (
            "{}.sortBy(x, x) == []",
            "1: sortBy can only be applied to a list, identifier, comprehension, call or select expression",
        ),
        (
            "'a'.reverse() == 'a'",
            "12: found no matching overload for 'reverse' applied to 'string.()'",
        ),
    ] {
        let error = compile(expression, &Environment::new()).expect_err(expression);
        assert_eq!(first_issue(error), wanted, "{expression}");
    }
}

#[test]
fn estimated_and_runtime_costs_match_upstream() {
    let schema = json!({"type": "object", "properties": {
        "ints": {"type": "array", "maxItems": 5, "items": {"type": "integer"}},
        "texts": {"type": "array", "maxItems": 5, "items": {"type": "string", "maxLength": 10}},
        "map": {"type": "object", "maxProperties": 4, "additionalProperties": {"type": "integer"}},
        "at": {"type": "string", "format": "date-time"},
    }});
    let object = json!({"ints": [3, 1, 2], "texts": ["d", "b", "a", "b"], "map": {"a": 1, "b": 2},
        "at": "2024-01-01T00:00:00Z"});
    let environment = Environment::validation_rule(&schema, false, false).unwrap();
    for (rule, estimated, runtime) in [
        ("self.ints.existsOne(i, v, v == 2)", 19, 12),
        ("self.ints.exists_one(i, v, i == 1)", 24, 12),
        ("self.map.existsOne(k, v, v == 2)", 16, 10),
        ("self.ints.all(i, v, v > 0)", 28, 18),
        ("self.ints.exists(i, v, v == 2)", 28, 21),
        ("self.ints.transformList(i, v, v).size() > 0", 80, 44),
        ("self.map.transformMap(k, v, v).size() > 0", 51, 13),
        ("self.map.transformMapEntry(k, v, {k: v}).size() > 0", 171, 73),
        ("self.at.getHours('Europe/Berlin') > 0", 4, 4),
        ("self.ints.slice(1, 3).size() > 0", 17, 17),
        ("self.ints.slice(1, self.ints.size()).size() > 0", 22, 20),
        ("self.ints.reverse().size() > 0", 20, 18),
        ("self.ints.distinct().size() > 0", 65, 33),
        ("self.texts.distinct().size() > 0", 65, 48),
        ("self.ints.sort().size() > 0", 65, 33),
        ("self.texts.sort().size() > 0", 68, 48),
        ("self.ints.sort().all(x, x > 0)", 189, 47),
        ("self.ints.sortBy(x, -x).size() > 0", 158, 78),
        ("self.texts.sortBy(x, x).size() > 0", 156, 103),
        ("[self.ints, self.ints].flatten().size() > 0", 29, 29),
        ("[self.ints, self.ints].flatten(3).size() > 0", 33, 33),
        ("lists.range(4).all(x, x >= 0)", 36, 36),
    ] {
        let program = compile(rule, &environment).unwrap();
        assert_eq!(program.max_cost(&schema), estimated, "estimate of {rule}");
        let mut budget = Budget::per_call();
        let bindings = Bindings::new().with_schema("self", &object, &schema);
        let result = program.evaluate(&bindings, &mut budget).unwrap().as_bool();
        assert_eq!(result, Some(true), "{rule}");
        assert_eq!(Budget::per_call().remaining - budget.remaining, runtime, "{rule}");
    }
}
