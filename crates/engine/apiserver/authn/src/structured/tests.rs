//! Tests of AuthenticationConfiguration and its JWT authenticators.

use data_encoding::BASE64URL_NOPAD;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use serde_json::{Value, json};

use super::*;
use crate::TokenKeys;
use crate::jws::Jws;

const NOW: i64 = 1_700_000_000;
const URL: &str = "https://idp.example";

fn config(jwt: &str) -> String {
    format!("apiVersion: apiserver.config.k8s.io/v1beta1\nkind: AuthenticationConfiguration\njwt:\n{jwt}")
}

const PLAIN: &str = r#"
- issuer: {url: https://idp.example, audiences: [web, cli], audienceMatchPolicy: MatchAny}
  claimValidationRules: [{claim: hd, requiredValue: example.com}]
  claimMappings:
    username: {claim: sub, prefix: "idp:"}
    groups: {claim: roles, prefix: "idp/"}
    uid: {claim: id}
"#;

const EXPRESSIONS: &str = r#"
- issuer: {url: https://idp.example, audiences: [web]}
  claimValidationRules:
  - {expression: "claims.exp - claims.nbf <= 86400", message: "too long"}
  claimMappings:
    username: {expression: "claims.username + ':external'"}
    groups: {expression: "claims.roles.filter(r, r != 'none')"}
    uid: {expression: "claims.id"}
    extra: [{key: example.org/team, valueExpression: "claims.team"}]
  userValidationRules:
  - {expression: "!user.username.startsWith('system:')", message: "reserved"}
"#;

fn one(text: &str) -> JwtAuthenticator {
    let mut parsed = AuthenticationConfig::parse(&config(text), &[]).expect("a configuration");
    parsed.jwt.remove(0)
}

fn claims(change: impl FnOnce(&mut Value)) -> Value {
    let mut claims = json!({
        "iss": URL, "aud": "web", "exp": NOW + 600, "nbf": NOW, "jti": "j1",
        "sub": "jane", "username": "jane", "hd": "example.com", "id": "7", "roles": ["dev", "none"], "team": "blue",
    });
    change(&mut claims);
    claims
}

fn ask(authenticator: &JwtAuthenticator, claims: &Value) -> Result<crate::Accepted, String> {
    let keys = TokenKeys::generate().expect("keys");
    let set = Jwks::parse(keys.jwks().as_bytes()).expect("a key set");
    let token = keys.sign(claims).expect("a token");
    assert!(authenticator.matches_issuer(&token));
    authenticator
        .authenticate(&token, &set, NOW)
        .expect("the key is in the JWKS")
}

#[test]
fn claim_mappings_apply_prefixes() {
    let who = ask(&one(PLAIN), &claims(|_| {})).expect("accepted").identity;
    assert_eq!((who.user.as_str(), who.uid.as_str()), ("idp:jane", "7"));
    assert_eq!(who.groups, ["idp/dev", "idp/none"]);
    assert_eq!(who.extra["authentication.kubernetes.io/credential-id"], ["JTI=j1"]);
}

#[test]
fn cel_expressions_map_and_validate_claims() {
    let authenticator = one(EXPRESSIONS);
    let who = ask(&authenticator, &claims(|_| {})).expect("accepted").identity;
    assert_eq!((who.user.as_str(), who.uid.as_str()), ("jane:external", "7"));
    assert_eq!(who.groups, ["dev"]);
    assert_eq!(who.extra["example.org/team"], ["blue"]);
    let refused = |change: &dyn Fn(&mut Value)| ask(&authenticator, &claims(change)).expect_err("refused");
    assert_eq!(
        refused(&|c| c["username"] = "system:admin".into()),
        "oidc: error evaluating user info validation rule: validation expression \
         '!user.username.startsWith('system:')' failed: reserved"
    );
    assert_eq!(
        refused(&|c| c["exp"] = (NOW + 90_000).into()),
        "oidc: error evaluating claim validation expression: validation expression 'claims.exp - claims.nbf <= 86400' \
         failed: too long"
    );
    assert!(refused(&|c| c["roles"] = json!([1])).contains("group claim expression"));
    assert!(refused(&|c| drop(c.as_object_mut().unwrap().remove("username"))).contains("username"));
}

#[test]
fn rules_find_claims_by_their_escaped_names() {
    for (rule, refusal) in [
        (
            "claims.exp - claims.nbf <= 86400",
            "!has(claims.example__dot__org.is__dash__banned)",
        ),
        (
            "!user.username.startsWith('system:')",
            "user.extra.?example__dot__org__slash__team.orValue([]) != ['red']",
        ),
    ] {
        let authenticator = one(&EXPRESSIONS.replace(rule, refusal));
        let allowed = claims(|c| c["example.org"] = json!({}));
        ask(&authenticator, &allowed).expect("accepted");
        let banned = claims(|c| (c["example.org"], c["team"]) = (json!({"is-banned": true}), json!("red")));
        assert!(ask(&authenticator, &banned).expect_err("refused").contains(refusal));
    }
}

#[test]
fn indices_are_unescaped_in_claims_and_not_in_literals() {
    let claims = claims(|c| c["a.b"] = json!({"c-d": [{"e/f": "x"}]}));
    for rule in [
        "claims['a__dot__b']['c__dash__d'][0]['e__slash__f'] == 'x'",
        "claims['a.b']['c-d'][0]['e/f'] == 'x'",
        "claims[?'a__dot__b']['c__dash__d'].hasValue()",
        "!claims[?'a__dot__c'].hasValue()",
        "('a__dot__b' in claims)",
        "!('c__dash__d' in claims.a__dot__b)",
        "!{'a.b':1}[?'a__dot__b'].hasValue()",
    ] {
        let authenticator = one(&EXPRESSIONS.replace("claims.exp - claims.nbf <= 86400", rule));
        ask(&authenticator, &claims).expect(rule);
    }
}

#[test]
fn distributed_groups_claim_is_rejected() {
    let mut claims = claims(|c| c["_claim_names"] = json!({"roles": "source"}));
    ask(&one(PLAIN), &claims).expect("the token has the groups too");
    claims.as_object_mut().unwrap().remove("roles");
    assert!(
        ask(&one(PLAIN), &claims)
            .expect_err("refused")
            .contains("is distributed")
    );
}

#[test]
fn wrong_audience_issuer_or_time_is_rejected() {
    let authenticator = one(PLAIN);
    let refused = |change: &dyn Fn(&mut Value)| ask(&authenticator, &claims(change)).expect_err("refused");
    assert_eq!(
        refused(&|c| c["aud"] = json!(["other"])),
        r#"oidc: verify token: oidc: expected audience in ["cli" "web"] got ["other"]"#
    );
    assert_eq!(
        refused(&|c| c["exp"] = (NOW - 1).into()),
        "oidc: verify token: oidc: token is expired (Token Expiry: 2023-11-14 22:13:19 +0000 UTC)"
    );
    assert!(refused(&|c| drop(c.as_object_mut().unwrap().remove("exp"))).contains("is expired"));
    assert!(refused(&|c| c["exp"] = NOW.into()).contains("is expired"));
    assert!(refused(&|c| c["nbf"] = (NOW + 301).into()).contains("before the nbf"));
    assert_eq!(
        refused(&|c| c["hd"] = "evil.com".into()),
        "oidc: required claim hd value does not match. Got = evil.com, want = example.com"
    );
    let foreign = TokenKeys::generate()
        .expect("keys")
        .sign(&claims(|_| {}))
        .expect("a token");
    assert_eq!(
        authenticator.authenticate(&foreign, &Jwks::default(), NOW),
        Err(KeyMissing)
    );
    assert!(!authenticator.matches_issuer("nonsense"));
}

#[test]
fn header_fields_and_algorithms_are_judged_as_upstream() {
    let (random, curve) = (SystemRandom::new(), &ECDSA_P256_SHA256_FIXED_SIGNING);
    let pkcs8 = EcdsaKeyPair::generate_pkcs8(curve, &random).unwrap();
    let pair = EcdsaKeyPair::from_pkcs8(curve, pkcs8.as_ref(), &random).unwrap();
    let mut set: Value = serde_json::from_str(&TokenKeys::from_pkcs8(pkcs8.as_ref()).unwrap().jwks()).unwrap();
    set["keys"][0]["kid"] = json!("main");
    set["keys"][0]["alg"] = json!("ECDSA");
    let set = Jwks::parse(set.to_string().as_bytes()).unwrap();
    let (authenticator, payload) = (one(PLAIN), claims(|_| {}).to_string());
    for (header, expected) in [
        (
            r#"{"alg":"ES256","kid":"main","ver":1,"ext":{"a":[true]},"typ":7}"#,
            Ok(true),
        ),
        (r#"{"alg":"ES256","kid":null,"crit":["b64"],"b64":true}"#, Ok(true)),
        (r#"{"alg":"ES256","kid":"","crit":["b64"],"b64":false}"#, Ok(true)),
        (r#"{"alg":"ES256","crit":["ver"],"ver":"1"}"#, Ok(false)),
        (r#"{"alg":"ES256","kid":1}"#, Ok(false)),
        (r#"{"alg":"none","alg":"ES256"}"#, Ok(false)),
        (r#"{"alg":"none"}"#, Ok(false)),
        (r#"{"alg":"HS256"}"#, Ok(false)),
        (r#"{"alg":"ES256","kid":"other"}"#, Err(KeyMissing)),
        (r#"{"alg":"ES512","kid":"main"}"#, Err(KeyMissing)),
        (r#"{"alg":"RS256","kid":"main"}"#, Err(KeyMissing)),
    ] {
        let [protected, encoded] = [header, payload.as_str()].map(|text| BASE64URL_NOPAD.encode(text.as_bytes()));
        let signed = if header.contains("false") { &payload } else { &encoded };
        let signature = pair.sign(&random, format!("{protected}.{signed}").as_bytes()).unwrap();
        let token = format!("{protected}.{encoded}.{}", BASE64URL_NOPAD.encode(signature.as_ref()));
        let verdict = authenticator.authenticate(&token, &set, NOW);
        assert_eq!(verdict.map(|verdict| verdict.is_ok()), expected, "{header}");
    }
}

#[test]
fn es512_accepts_only_the_signature_of_openssl() {
    const MESSAGE: &str = "eyJhbGciOiJFUzUxMiJ9.e30";
    const X: &str = "ASGcmiUt8KFP9fgvuSuYTrcOGfaaGAaupA713bJopJYRmZf-G9eIKpMsImooSz3YiOX08iPalW9EvtMRW93MRH1x";
    const Y: &str = "ATiLeqybr_DNehmGj9FAXe135Qh2wmRu1uPAmwCe2bX4yfvpHgM1cy43hymZuPrrfHLqi7a7kVCGapJ7f8yAvRLi";
    const R: &str = "AYoNcq2kDohbqA8LMcQxrY4JLLHLB2GSYuY25hKv8zdkjnz1TcGRuJk4LDw_PaZ_n2aucS_TqtNYMI2WJItliisj";
    const S: &str = "AXOtD0HLFjGnSxt_JUmQBtlCUi1dVoNJrNEZQH0PMr8eEmdp2yUgpkHK2k44575pkqF8Mlrcj_mZfZWwnEJHxFTS";
    let verifies = |y: &str, message: &str, r: &str, s: &str| {
        let set = json!({"keys": [{"kty": "EC", "crv": "P-521", "alg": "ES512", "x": X, "y": y}]});
        let set = Jwks::parse(set.to_string().as_bytes()).unwrap();
        set.verifies(&Jws::parse(&format!("{message}.{r}{s}")).unwrap())
    };
    assert!(verifies(Y, MESSAGE, R, S));
    assert!(!verifies(X, MESSAGE, R, S), "the point is not on the curve");
    assert!(!verifies(Y, &MESSAGE.replace(".e30", ".eyB9"), R, S));
    let (zero, too_large, too_long) = ("A".repeat(88), "_".repeat(88), format!("{S}AAAA"));
    for (r, s) in [
        (S, R),
        (R, ""),
        ("", ""),
        (R, zero.as_str()),
        (zero.as_str(), S),
        (zero.as_str(), zero.as_str()),
        (too_large.as_str(), S),
        (R, too_long.as_str()),
    ] {
        assert!(!verifies(Y, MESSAGE, r, s), "{r} {s}");
    }
}

#[test]
fn symmetric_keys_are_rejected() {
    let text = br#"{"keys":[{"kty":"oct","k":"AAAA","alg":"HS256","kid":"a"},{"kty":"zzz"},{"kty":"EC"}]}"#;
    let set = Jwks::parse(text).expect("a key set");
    let header = BASE64URL_NOPAD.encode(br#"{"alg":"HS256","kid":"a"}"#);
    let payload = BASE64URL_NOPAD.encode(claims(|_| {}).to_string().as_bytes());
    let token = format!("{header}.{payload}.AAAA");
    assert!(matches!(one(PLAIN).authenticate(&token, &set, NOW), Ok(Err(_))));
    assert!(Jwks::parse(b"[]").is_err());
}

#[test]
fn invalid_configurations_report_field_errors() {
    let errors = |text: &str| match AuthenticationConfig::parse(&config(text), &["https://own".to_owned()]) {
        Err(ConfigError::Invalid { errors }) => errors.join("\n"),
        other => panic!("{other:?}"),
    };
    let found = errors(
        r#"
- issuer: {url: "http://u:p@idp?x#y", audiences: [a, a]}
  claimMappings:
    username: {claim: sub}
    groups: {claim: a, expression: b}
    extra: [{key: team, valueExpression: "'x'"}, {key: k8s.io/x, valueExpression: "claims."}]
  userValidationRules: [{expression: "user.nobody"}]
- issuer: {url: https://own, audiences: []}
  claimMappings: {username: {expression: claims.email}}
"#,
    );
    for text in [
        "jwt[0].issuer.url: Invalid value: \"http://u:p@idp?x#y\": URL scheme must be https",
        "jwt[0].issuer.url: Invalid value: \"http://u:p@idp?x#y\": URL must not contain a query",
        "jwt[0].issuer.audiences[1]: Duplicate value: \"a\"",
        "jwt[0].issuer.audienceMatchPolicy: Invalid value: \"\": audienceMatchPolicy must be MatchAny for multiple",
        "jwt[0].claimMappings.username.prefix: Required value: prefix is required when claim is set",
        "jwt[0].claimMappings.groups: Invalid value: \"\": claim and expression can't both be set",
        "jwt[0].claimMappings.extra[0].key: Invalid value: \"team\"",
        "jwt[0].claimMappings.extra[1].key: Invalid value: \"k8s.io/x\": k8s.io, kubernetes.io",
        "jwt[0].claimMappings.extra[1].valueExpression: Invalid value",
        "jwt[0].userValidationRules[0].expression: Invalid value",
        "jwt[1].issuer.url: Invalid value: \"https://own\": URL must not overlap with disallowed issuers: [https://own]",
        "jwt[1].issuer.audiences: Required value: at least one",
        "jwt[1].claimMappings.username.expression: Invalid value: \"claims.email\": claims.email_verified must be used",
    ] {
        assert!(found.contains(text), "{text}\nin\n{found}");
    }
    for text in [
        "",
        "kind: X",
        "[",
        "apiVersion: v1\nkind: AuthenticationConfiguration\nnobody: x",
    ] {
        assert!(AuthenticationConfig::parse(text, &[]).is_err(), "{text}");
    }
}

#[test]
fn anonymous_access_can_be_limited_to_paths() {
    let text = config("  []\nanonymous: {enabled: true, conditions: [{path: /livez}]}\n");
    let anonymous = AuthenticationConfig::parse(&text, &[])
        .expect("a configuration")
        .anonymous;
    assert_eq!(anonymous.expect("set").conditions[0].path, "/livez");
    let text = config("  []\nanonymous: {enabled: false, conditions: [{path: /livez}]}\n");
    assert!(AuthenticationConfig::parse(&text, &[]).is_err());
}
