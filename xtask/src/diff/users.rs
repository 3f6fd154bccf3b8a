//! The users of one case: a user, a group and a service account with generated roles, two nodes and an impersonator.
//!
//! Their names are unique to the case, so a role only has to appear on both servers, never to disappear.

use anyhow::ensure;
use engenho_harness::eventually;
use hyper::Method;
use serde_json::{Value, json};

use super::Run;
use super::compare::summary;
use super::generate::Generator;
use super::manifests::PROPAGATION;
use super::resources::Resource;
use super::servers::{Request, User};

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const VERBS: &str = "get list create update patch delete deletecollection";

/// Rights that some writes need in addition to their own verb: the API group, the resources and the verbs.
const FURTHER_RIGHTS: [(&str, &str, &str); 3] = [
    ("rbac.authorization.k8s.io", "roles clusterroles", "bind escalate"),
    ("certificates.k8s.io", "signers", "approve sign"),
    ("", "configmaps pods", "get list"),
];

/// The users who act on one object.
pub(crate) struct Users<'a> {
    pub all: Vec<User>,
    run: &'a Run,
    resource: &'a Resource,
    namespace: String,
    /// Name of the case's node, and of its object unless the sample has a fixed name.
    name: String,
    /// Paths of the roles, bindings and service account.
    created: Vec<String>,
}

impl<'a> Users<'a> {
    /// Creates the users on both servers, and waits until their roles are in effect.
    pub(crate) async fn create(
        run: &'a Run,
        generator: &mut Generator<'_>,
        resource: &'a Resource,
        namespace: &str,
        name: &str,
    ) -> anyhow::Result<Self> {
        let mut users = Self {
            all: Vec::new(),
            run,
            resource,
            namespace: if resource.namespaced { namespace } else { "default" }.to_owned(),
            name: name.to_owned(),
            created: Vec::new(),
        };
        let named = |name: &str| User::default().impersonating("user", name);
        let mut roles = [
            (named(name), json!({"kind": "User", "name": name})),
            (
                named("member").impersonating("group", name),
                json!({"kind": "Group", "name": name}),
            ),
            (
                users.service_account().await?,
                json!({"kind": "ServiceAccount", "namespace": "default", "name": name}),
            ),
        ];
        for (user, subject) in &mut roles {
            users.grant(generator, user, subject).await?;
        }
        let [user, member, account] = roles.map(|(user, _)| user);
        let mut impersonator = account.clone().impersonating("user", name);
        for (attribute, value) in [
            ("group", name),
            ("group", "system:masters"),
            ("uid", name),
            ("extra-team", name),
        ] {
            if generator.chance(20) {
                impersonator = impersonator.impersonating(attribute, value);
            }
        }
        users.all = vec![user, member, account, impersonator, node(name), node("stranger")];
        Ok(users)
    }

    /// Waits until both Node authorizers agree on the node's access to the object. Upstream's graph lags behind writes.
    pub(crate) async fn settle(&self) -> anyhow::Result<()> {
        let resource = self.resource;
        let namespace = if resource.namespaced { &self.namespace } else { "" };
        let get = json!({
            "verb": "get", "group": resource.group, "resource": resource.name, "namespace": namespace, "name": self.name,
        });
        eventually(
            &format!("the Node authorizers agree on {get}"),
            PROPAGATION,
            async || {
                let [upstream, engenho] = self.allows(&node(&self.name), &get).await?;
                ensure!(
                    upstream == engenho,
                    "allowed by kube-apiserver: {upstream}, by engenho: {engenho}"
                );
                Ok(())
            },
        )
        .await
    }

    /// Deletes the roles, bindings and service account.
    pub(crate) async fn clean_up(&self) -> anyhow::Result<()> {
        for path in self.created.iter().rev() {
            self.send(&Request::new(Method::DELETE, path, None)).await?;
        }
        Ok(())
    }

    async fn service_account(&mut self) -> anyhow::Result<User> {
        let accounts = "/api/v1/namespaces/default/serviceaccounts";
        let name = self.name.clone();
        self.add(accounts, &name, json!({})).await?;
        let request = Request::new(
            Method::POST,
            &format!("{accounts}/{name}/token"),
            Some(json!({"spec": {}})),
        );
        let issued = self.send(&request).await?;
        Ok(User {
            tokens: Some(issued.map(|body| body["status"]["token"].as_str().unwrap_or_default().to_owned())),
            ..User::default()
        })
    }

    /// Binds a generated role to a user: in the whole cluster, in the object's namespace or in another one.
    async fn grant(&mut self, generator: &mut Generator<'_>, user: &mut User, subject: &Value) -> anyhow::Result<()> {
        let namespace = match generator.below(10) {
            0 => "kube-public".to_owned(),
            1..5 if self.resource.namespaced => self.namespace.clone(),
            _ => String::new(),
        };
        let (kind, roles) = match namespace.is_empty() || generator.chance(50) {
            true => ("ClusterRole", format!("{RBAC}/clusterroles")),
            false => ("Role", format!("{RBAC}/namespaces/{namespace}/roles")),
        };
        let bindings = match namespace.is_empty() {
            true => format!("{RBAC}/clusterrolebindings"),
            false => format!("{RBAC}/namespaces/{namespace}/rolebindings"),
        };
        let mut rules = self.rules(generator);
        user.role = format!("{kind} {} bound in {namespace:?}", json!(rules));
        rules.push(json!({"apiGroups": [""], "resources": ["probes"], "verbs": ["probe"]}));
        let name = format!("{}-role-{}", self.name, self.created.len());
        self.add(&roles, &name, json!({"rules": rules})).await?;
        let binding = json!({"roleRef": {"kind": kind, "name": name}, "subjects": [subject]});
        self.add(&bindings, &name, binding).await?;
        let probe = json!({"verb": "probe", "resource": "probes", "namespace": namespace});
        eventually(&format!("the role {name} is in effect"), PROPAGATION, async || {
            ensure!(
                self.allows(user, &probe).await? == [true, true],
                "a server denies its rule"
            );
            Ok(())
        })
        .await
    }

    fn rules(&self, generator: &mut Generator<'_>) -> Vec<Value> {
        let Resource {
            group,
            name: plural,
            subresources,
            ..
        } = self.resource;
        let mut targets = vec![if generator.chance(10) { "*" } else { plural }.to_owned()];
        for subresource in subresources {
            let parent = if generator.chance(20) { "*" } else { plural };
            targets.push(format!("{parent}/{}", subresource.name));
        }
        let mut rules = Vec::new();
        for target in &targets {
            let mut rule = rule(generator, group, target, VERBS);
            match generator.below(20) {
                0..4 => rule["resourceNames"] = json!([self.name]),
                4 => rule["resourceNames"] = json!(["other"]),
                5 => rule["apiGroups"] = json!(["other.example.com"]),
                6 => rule["apiGroups"] = json!(["*"]),
                7 => rule["verbs"] = json!(["*"]),
                _ => {}
            }
            rules.push(rule);
        }
        rules.extend(FURTHER_RIGHTS.map(|(group, resources, verbs)| rule(generator, group, resources, verbs)));
        rules.push(json!({
            "apiGroups": ["", "authentication.k8s.io"],
            "resources": some_of(generator, "users groups uids userextras/team", 80),
            "resourceNames": [self.name],
            "verbs": ["impersonate"],
        }));
        rules.retain(|rule| rule["verbs"] != json!([]) && rule["resources"] != json!([]));
        rules
    }

    async fn allows(&self, user: &User, attributes: &Value) -> anyhow::Result<[bool; 2]> {
        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
        let review = json!({"spec": {"resourceAttributes": attributes}});
        let reviews = self
            .send(&Request::new(Method::POST, path, Some(review)).by(user))
            .await?;
        Ok(reviews.map(|review| review["status"]["allowed"] == true))
    }

    async fn add(&mut self, collection: &str, name: &str, mut object: Value) -> anyhow::Result<()> {
        object["metadata"] = json!({"name": name});
        self.send(&Request::new(Method::POST, collection, Some(object))).await?;
        self.created.push(format!("{collection}/{name}"));
        Ok(())
    }

    /// Sends a request that both servers must accept, and returns the bodies.
    async fn send(&self, request: &Request) -> anyhow::Result<[Value; 2]> {
        let responses = self.run.servers.send([request, request]).await?;
        for response in &responses {
            ensure!(response.is_success(), "{request}: {}", summary(response));
        }
        Ok(responses.map(|response| response.body))
    }
}

fn node(name: &str) -> User {
    User::default()
        .impersonating("user", &format!("system:node:{name}"))
        .impersonating("group", "system:nodes")
}

/// Returns a rule with a random part of `verbs`.
fn rule(generator: &mut Generator<'_>, group: &str, resources: &str, verbs: &str) -> Value {
    let resources: Vec<&str> = resources.split(' ').collect();
    json!({"apiGroups": [group], "resources": resources, "verbs": some_of(generator, verbs, 60)})
}

fn some_of<'w>(generator: &mut Generator<'_>, words: &'w str, percent: usize) -> Vec<&'w str> {
    words.split(' ').filter(|_| generator.chance(percent)).collect()
}
