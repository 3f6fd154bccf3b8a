//! The rules that a schema cannot express, within one object and between those of a namespace.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::names::{dns_1035_label, dns_label};
use engenho_apimachinery::quantity::Quantity;
use semver::{Version, VersionReq};

use super::otp::Strategy;
use super::spec::{Caixa, Contract, Kind, Protocol, Requirement, millis, rate};
use super::{routes, workload};

/// Leaves room in the names of pods for their suffixes.
const NAME_CHARS_MAX: usize = 48;

/// The fields of caixa that have no meaning here, each with the reason.
pub(crate) const REFUSED: [(&str, &str); 3] = [
    ("behavior", "pods have no Lisp hooks; use `lifecycle` in `template`"),
    (
        "upgradeFrom",
        "there is no hot code upgrade; a new `versao` replaces the pods",
    ),
    (
        "placement",
        "an Aplicacao runs in one cluster; apply it to each, and place pods with `template`",
    ),
];

/// The path of an invalid field, and the reason.
type Checked = Result<(), (String, String)>;

fn refuse(field: &str, reason: Option<impl Into<String>>) -> Checked {
    reason.map_or(Ok(()), |reason| Err((format!("spec.{field}"), reason.into())))
}

fn require(field: &str, is_valid: bool, reason: &str) -> Checked {
    refuse(field, (!is_valid).then_some(reason))
}

fn duration(field: &str, text: Option<&String>) -> Checked {
    refuse(
        field,
        text.filter(|text| millis(text).is_none())
            .map(|text| format!("{text:?} is not a duration such as 500ms, 30s or 5m")),
    )
}

/// Validates an object. `others` are the other objects of its namespace.
pub(crate) fn validate(caixa: &Caixa, others: &[Caixa]) -> Checked {
    let (spec, name) = (&caixa.spec, caixa.name());
    let mut problems = if caixa.kind == Kind::Biblioteca {
        Vec::new()
    } else {
        dns_1035_label(name)
    };
    problems.extend((name.len() > NAME_CHARS_MAX).then(|| format!("must be no more than {NAME_CHARS_MAX} characters")));
    let twin = others
        .iter()
        .find(|other| other.name() == name && other.kind.is_runnable() && caixa.kind.is_runnable());
    problems
        .extend(twin.map(|twin| format!("{twin} exists, and Servicos, Binarios and Supervisors need different names")));
    if !problems.is_empty() {
        return Err(("metadata.name".to_owned(), problems.join("; ")));
    }
    for (field, reason) in REFUSED {
        require(
            field,
            caixa.object["spec"][field].is_null(),
            &format!("not supported: {reason}"),
        )?;
    }
    require(
        "nome",
        caixa.kind == Kind::Biblioteca || caixa.nome() == name,
        "must equal metadata.name",
    )?;
    require(
        "versao",
        Version::parse(&spec.versao).is_ok(),
        "must be a semantic version, such as 1.2.0",
    )?;
    requirements("deps", spec.deps.iter())?;
    match caixa.kind {
        Kind::Servico | Kind::Binario => program(caixa),
        Kind::Supervisor => supervisor(caixa, others),
        Kind::Aplicacao => application(caixa, others),
        Kind::Biblioteca => Ok(()),
    }
}

fn requirements<'a>(field: &str, all: impl Iterator<Item = &'a Requirement> + Clone) -> Checked {
    for (at, one) in all.clone().enumerate() {
        let field = format!("{field}[{at}]");
        require(
            &field,
            !all.clone().take(at).any(|other| other.caixa == one.caixa),
            &format!("{} is listed twice", one.caixa),
        )?;
        let error = one.versao.as_ref().and_then(|range| VersionReq::parse(range).err());
        refuse(
            &format!("{field}.versao"),
            error.map(|error| format!("not a version range such as ^1.2 or `>=1, <3`: {error}")),
        )?;
    }
    Ok(())
}

fn program(caixa: &Caixa) -> Checked {
    let spec = &caixa.spec.workload;
    let limits = &spec.limits;
    for (field, value) in [("limits.memory", &limits.memory()), ("limits.cpu", &limits.cpu)] {
        require(
            field,
            value.is_null() || Quantity::read(value).is_ok(),
            "must be a quantity, such as 64Mi or 500m",
        )?;
    }
    duration("limits.wallClock", limits.wall_clock.as_ref())?;
    if !spec.is_metered() {
        require(
            "limits.fuel",
            limits.fuel.is_none(),
            "needs the runtimeClassName wasi or tlisp",
        )?;
        let is_limited = caixa.kind == Kind::Servico && limits.wall_clock.is_some();
        require(
            "limits.wallClock",
            !is_limited,
            "a Servico needs the runtimeClassName wasi for this; or set an Aplicacao's politicas.timeout",
        )?;
    }
    require(
        "replicas",
        spec.replicas.is_none() || spec.autoscale.is_none(),
        "cannot be set with autoscale; use autoscale.minReplicas",
    )?;
    require(
        "timeZone",
        spec.time_zone.is_none() || spec.schedule.is_some(),
        "needs a schedule",
    )?;
    refuse("template", workload::template(caixa).err())
}

fn supervisor(caixa: &Caixa, others: &[Caixa]) -> Checked {
    let spec = &caixa.spec.supervision;
    duration("restartWindow", spec.restart_window.as_ref())?;
    requirements("children", spec.children.iter().map(|child| &child.target))?;
    let is_simple = spec.estrategia == Strategy::SimpleOneForOne;
    require(
        "children",
        !is_simple || spec.children.len() == 1,
        "SimpleOneForOne takes one child; set its number of `instances`",
    )?;
    let all = others.iter().chain([caixa]);
    let edges: Vec<_> = all
        .flat_map(|one| {
            one.spec
                .supervision
                .children
                .iter()
                .map(|child| (one.name(), &*child.target.caixa))
        })
        .collect();
    let mut graph = Graph::new(edges.iter().copied());
    for (at, child) in spec.children.iter().map(|child| &*child.target.caixa).enumerate() {
        let (field, rival) = (
            format!("children[{at}]"),
            edges.iter().find(|edge| edge.1 == child && edge.0 != caixa.name()),
        );
        refuse(
            &field,
            rival.map(|(rival, _)| format!("{child} is already a child of Supervisor {rival}")),
        )?;
        refuse(
            &field,
            graph
                .cycle((caixa.name(), child))
                .map(|cycle| format!("the supervisors form a cycle: {cycle}")),
        )?;
    }
    Ok(())
}

fn application(caixa: &Caixa, others: &[Caixa]) -> Checked {
    let spec = &caixa.spec.application;
    requirements("membros", spec.membros.iter())?;
    for (at, member) in spec.membros.iter().enumerate() {
        refuse(&format!("membros[{at}].caixa"), dns_label(&member.caixa).pop())?;
    }
    let member = |field: &str, name: &str| {
        require(
            field,
            spec.membros.iter().any(|member| member.caixa == name),
            &format!("{name:?} is not a member; add it to spec.membros"),
        )
    };
    let foreign = || {
        others.iter().flat_map(|other| {
            other
                .spec
                .application
                .contratos
                .iter()
                .map(move |contract| (other, contract))
        })
    };
    let is_synchronous = |contract: &&Contract| contract.protocol() != Protocol::PubSub;
    let all = spec.contratos.iter().chain(foreign().map(|(_, contract)| contract));
    let mut calls = Graph::new(all.filter(is_synchronous).map(Contract::ends));
    let rivals: BTreeMap<_, _> = foreign().map(|(other, contract)| (contract.ends(), other)).collect();
    for (at, contract) in spec.contratos.iter().enumerate() {
        let field = format!("contratos[{at}]");
        member(&format!("{field}.de"), &contract.de)?;
        member(&format!("{field}.para"), &contract.para)?;
        target(&field, contract)?;
        for (earlier, other) in spec.contratos[..at]
            .iter()
            .enumerate()
            .filter(|(_, other)| other.ends() == contract.ends())
        {
            let conflict = format!("{contract} conflicts with contratos[{earlier}]");
            require(&field, other != contract, &format!("{conflict}, which is the same"))?;
            require(
                &field,
                other.is_http() == contract.is_http(),
                &format!("{conflict}: the one that is not HTTP would open the port to all requests"),
            )?;
            let is_mixed = contract.is_http() && other.endpoint.is_none() != contract.endpoint.is_none();
            require(
                &field,
                !is_mixed,
                &format!("{conflict}: the one without an endpoint would allow all paths"),
            )?;
        }
        let rival = rivals.get(&contract.ends());
        refuse(
            &field,
            rival.map(|other| format!("{contract} conflicts with a contract of {other} between the same members")),
        )?;
        let cycle = Some(contract)
            .filter(is_synchronous)
            .and_then(|contract| calls.cycle(contract.ends()));
        refuse(
            &field,
            cycle.map(|cycle| {
                format!("synchronous cycle: {cycle}; remove one of these calls, or make it publish-subscribe")
            }),
        )?;
    }
    let policies = &spec.politicas;
    duration("politicas.timeout", policies.timeout.as_ref())?;
    duration(
        "politicas.circuitBreaker.window",
        policies.circuit_breaker.as_ref().map(|breaker| &breaker.window),
    )?;
    require(
        "politicas.rateLimit",
        policies.rate_limit.as_ref().is_none_or(|text| rate(text).is_some()),
        "must be a rate such as 100/s, 50/m or 1000/h",
    )?;
    spec.entrada
        .iter()
        .try_for_each(|entrance| member("entrada.para", &entrance.para))
}

fn target(field: &str, contract: &Contract) -> Checked {
    for (name, value, protocol, example) in [
        ("endpoint", &contract.endpoint, Protocol::Http, "wasi:http/proxy"),
        ("subject", &contract.subject, Protocol::PubSub, "nats:pub-sub"),
        ("slot", &contract.slot, Protocol::KeyValue, "wasi:keyvalue/store"),
    ] {
        let reason = format!("needs a wit such as {example}, not {:?}", contract.wit);
        require(
            &format!("{field}.{name}"),
            value.is_none() || contract.protocol() == protocol,
            &reason,
        )?;
    }
    let is_path = contract
        .endpoint
        .as_ref()
        .is_none_or(|endpoint| routes::path_match(endpoint).is_some());
    require(
        &format!("{field}.endpoint"),
        is_path,
        "must be a path such as /charge, /products/:id or /files/*",
    )
}

/// A directed graph of names.
struct Graph<'a> {
    /// The sources of the edges to each name.
    sources: BTreeMap<&'a str, BTreeSet<&'a str>>,
    /// The start of the last search, and the next step towards it from each name that reaches it.
    searched: Option<(&'a str, BTreeMap<&'a str, &'a str>)>,
}

impl<'a> Graph<'a> {
    fn new(edges: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        let mut sources: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (from, to) in edges {
            sources.entry(to).or_default().insert(from);
        }
        Self {
            sources,
            searched: None,
        }
    }

    /// Returns a cycle through one edge, as `a -> b -> a`.
    fn cycle(&mut self, (first, second): (&'a str, &'a str)) -> Option<String> {
        self.searched.take_if(|(start, _)| *start != first);
        let (_, next) = self.searched.get_or_insert_with(|| {
            let (mut next, mut open) = (BTreeMap::new(), vec![first]);
            while let Some(reached) = open.pop() {
                for &from in self
                    .sources
                    .get(reached)
                    .into_iter()
                    .flatten()
                    .filter(|from| **from != first)
                {
                    next.entry(from).or_insert_with(|| {
                        open.push(from);
                        reached
                    });
                }
            }
            (first, next)
        });
        let path: Vec<&str> = std::iter::successors(Some(second), |step| next.get(step).copied()).collect();
        (path.last() == Some(&first)).then(|| format!("{first} -> {}", path.join(" -> ")))
    }
}
