//! The routes that released commands and members rely on.

use crate::AdminService;

/// Method, path, reach and timeout. A new call needs no row.
const RELEASED: &str = "\
GET /v1/status Cluster Read
POST /v1/explain Cluster Change
POST /v1/tickets Cluster Change
POST /v1/invitations Cluster Change
POST /v1/join-secrets Cluster Change
GET /v1/access Cluster Read
POST /v1/access Cluster Change
GET /v1/keys Cluster Read
POST /v1/keys Cluster Change
GET /v1/keys/passphrase Member Read
GET /v1/keys/passphrases Member Read
GET /v1/formation Cluster Read
PUT /v1/formation Cluster Change
POST /v1/role Cluster Change
GET /v1/images Member Read
POST /v1/images Member Change
POST /v1/images/peers Cluster Change
POST /v1/images/removal Member Change
GET /v1/diagnostics Member Read
GET /v1/binaries Cluster Read
GET /v1/volumes Cluster Read
POST /v1/volumes Cluster Change
POST /v1/leave Member Change
POST /v1/expel Cluster Change
GET /v1/chain Cluster Read
GET /v1/chain/attachments Cluster Read
POST /v1/receipts Cluster Change
GET /v1/compliance Cluster Change
POST /v1/kubeconfig Cluster Change
POST /v1/recovery/plan Member Change
POST /v1/recovery Member Change
POST /v1/snapshots Member File
POST /v1/upgrade Cluster File
POST /v1/upgrade/kubernetes Cluster File
POST /v1/upgrade/release Member File
";

#[test]
fn released_routes_have_one_handler_and_keep_their_reach_and_timeout() {
    let handlers = AdminService::handlers();
    for row in RELEASED.lines() {
        let routes = handlers
            .routes()
            .filter(|it| row.starts_with(&format!("{} {} ", it.method, it.path)));
        let found = routes.map(|it| format!("{} {} {:?} {:?}", it.method, it.path, it.reach, it.timeout));
        assert_eq!(Vec::from_iter(found), [row]);
    }
}
