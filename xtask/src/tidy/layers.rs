//! Rules that keep product code on the shared layers: storage keys, the API client and outbound HTTP.

use super::source::{self, Code};
use super::{File, Violation};

struct Rule {
    /// Tests a line, and the same line without its comments and string literals.
    is_broken: fn(line: &str, code: &str) -> bool,
    /// Files and directories that implement the layer, or that cannot use it.
    exempt: &'static [&'static str],
    message: &'static str,
}

const RULES: [Rule; 5] = [
    Rule {
        is_broken: |line, _| line.contains("\"/registry/"),
        exempt: &["crates/engine/apimachinery/src/storage_key.rs"],
        message: "storage key written by hand: use `engenho_apimachinery::storage_key`",
    },
    Rule {
        is_broken: |_, code| {
            let imports = |name| code.contains("use kube::") && source::has_word(code, name, "");
            let names = |path| source::has_word(code, path, "");
            imports("Api") || imports("runtime") || names("kube::Api") || names("kube::runtime")
        },
        exempt: &[],
        message: "kube's `Api` and watcher compile each kind's codec again: use `engenho-client`",
    },
    Rule {
        is_broken: |line, _| line.contains("watch=true") || line.contains("(\"watch\", \"true\")"),
        // The last recognises the requests of others.
        exempt: &[
            "crates/engine/client/src/informer",
            "crates/node/images/src/watch_encoding.rs",
        ],
        message: "watch loop written by hand: use `engenho_client::Api::watch`",
    },
    Rule {
        is_broken: |_, code| {
            [
                "Client::builder(",
                "ClientBuilder",
                "reqwest::Client::new",
                "reqwest::get(",
            ]
            .iter()
            .any(|name| code.contains(name))
        },
        // The API server reaches webhooks and kubelets through the mesh, and with upstream's rules of trust.
        exempt: &["crates/engine/http", "crates/engine/apiserver/src/outbound/https.rs"],
        message: "HTTP client with rules of its own: use `engenho-http`",
    },
    Rule {
        is_broken: |_, code| source::has_word(code, "struct Metadata", ""),
        // The type for crates below k8s-openapi, the encoder of discovery documents, and volumes' file headers.
        exempt: &[
            "crates/engine/patch/src/meta.rs",
            "crates/engine/catalog/src/discovery.rs",
            "crates/engine/storage",
        ],
        message: "another type for an object's metadata: use `engenho_client::typed::metadata`",
    },
];

/// Checks the product code of the engine and the member's services.
pub(super) fn check(files: &[File]) -> Vec<Violation> {
    let is_test = source::test_code(files);
    let mut found = Vec::new();
    for file in files {
        let is_in = |folders: &[&str]| folders.iter().any(|folder| file.path.starts_with(folder));
        let is_product = is_in(&["crates/engine", "crates/node"])
            && !is_in(&["crates/node/harness", "crates/node/testserver"])
            && file.path.extension().is_some_and(|of| of == "rs")
            && !is_test(&file.path);
        if !is_product {
            continue;
        }
        let rules = Vec::from_iter(RULES.iter().filter(|rule| !is_in(rule.exempt)));
        let mut scanner = Code::default();
        for (line, number) in file.text.lines().zip(1..=source::product_lines(file)) {
            let code = scanner.without_text(line);
            if line.trim_start().starts_with("//") {
                continue;
            }
            let broken = rules.iter().filter(|rule| (rule.is_broken)(line, &code));
            found.extend(broken.map(|rule| Violation {
                path: file.path.clone(),
                line: number,
                message: rule.message.to_owned(),
            }));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(path: &str, text: &str) -> Vec<usize> {
        let file = File {
            path: path.into(),
            text: text.to_owned(),
        };
        check(&[file]).into_iter().map(|found| found.line).collect()
    }

    #[test]
    fn bypass_of_each_layer_is_reported_in_product_code_only() {
        for bypass in [
            r#"let key = format!("/registry/core/pods/{name}");"#,
            "use kube::{Api, Client};",
            "use kube::runtime::watcher;",
            r#"get("/api/v1/pods?watch=true")"#,
            "let client = reqwest::Client::builder().build();",
            "struct Metadata {",
        ] {
            let path = "crates/node/a/src/lib.rs";
            assert_eq!(lines(path, &format!("//! A.\n{bypass}\n")), [2], "{bypass}");
            assert!(lines(path, &format!("// {bypass}\n")).is_empty(), "{bypass}");
            assert!(lines(path, &format!("#[cfg(test)]\nmod tests {{\n{bypass}\n}}\n")).is_empty());
            assert!(lines("crates/node/a/tests/it/main.rs", bypass).is_empty(), "{bypass}");
        }
    }

    #[test]
    fn exemption_covers_only_its_own_rule() {
        let text = "reqwest::Client::builder();\nuse kube::Api;\nuse kube::api::ApiResource;\nApi(kube::Client),\n";
        assert_eq!(lines("crates/engine/http/src/client.rs", text), [2]);
    }
}
