//! A view of a cluster whose kubectl sessions work in one namespace.

use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

use engenho_harness::{Kubectl, MemberProcess, eventually};

use super::SOON;
use super::session::Session;
use super::world::World;

/// A [`World`] whose kubectl sessions use one namespace. Its [`session`](Self::session) shadows that of the world.
#[derive(Clone)]
pub(crate) struct Namespaced<'a> {
    world: &'a World,
    kubectl: Kubectl,
    namespace: String,
}

impl World {
    /// Returns the view of the namespace `default`, for a test that has the cluster to itself.
    pub(crate) fn default_namespace(&self) -> Namespaced<'_> {
        Namespaced {
            world: self,
            kubectl: self.kubectl.clone(),
            namespace: "default".to_owned(),
        }
    }

    /// Creates a namespace with a new name and a kubeconfig for each member, and waits until pods can start in it.
    pub(crate) async fn new_namespace(&self) -> anyhow::Result<Namespaced<'_>> {
        static NEXT: AtomicU32 = AtomicU32::new(1);
        let name = format!("test-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let admin = self.session();
        admin.ok(&format!("create namespace {name}")).await?;
        let view = Namespaced {
            namespace: name.clone(),
            ..self.default_namespace()
        };
        for member in &self.cluster.members {
            let config = view.kubeconfig(member);
            std::fs::copy(member.kubeconfig(), &config)?;
            let select = ["config", "set-context", "--current", "--namespace", name.as_str()];
            self.kubectl.ok(&config, &select).await?;
        }
        for object in ["serviceaccounts/default", "configmaps/kube-root-ca.crt"] {
            let path = format!("/api/v1/namespaces/{name}/{object}");
            eventually(&format!("{path} exists"), SOON, async || admin.get(&path).await).await?;
        }
        Ok(view)
    }
}

impl Namespaced<'_> {
    /// Returns kubectl through the first member.
    pub(crate) fn session(&self) -> Session<'_> {
        self.session_of(&self.world.cluster.members[0])
    }

    /// Returns kubectl through the named member.
    pub(crate) fn through(&self, member: &str) -> anyhow::Result<Session<'_>> {
        Ok(self.session_of(self.world.cluster.member(member)?))
    }

    /// Returns the same view with a kubectl that uses SPDY and not WebSockets.
    pub(crate) fn with_spdy(&self) -> Self {
        let mut view = self.clone();
        view.kubectl.websockets = false;
        view
    }

    fn session_of<'s>(&'s self, member: &'s MemberProcess) -> Session<'s> {
        Session::new(&self.kubectl, member).in_namespace(&self.namespace, self.kubeconfig(member))
    }

    fn kubeconfig(&self, member: &MemberProcess) -> PathBuf {
        match self.namespace.as_str() {
            "default" => member.kubeconfig(),
            namespace => self
                .world
                .cluster
                .root()
                .join(format!("{}.{namespace}.kubeconfig", member.name)),
        }
    }
}

impl Deref for Namespaced<'_> {
    type Target = World;

    fn deref(&self) -> &World {
        self.world
    }
}
