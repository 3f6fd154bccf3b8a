//! The parts of `engenho chain verify` beyond the chain itself: forks, cosignatures, receipts and past roles.

use std::collections::BTreeMap;

use engenho_tameshi::{Export, cosigning, history};
use revoada_core::chain::ChainState;
use revoada_core::release::ReleaseHistory;
use serde_json::{Value, json};

use super::chain::ChainVerifyArgs;
use crate::output::{ChainNames, CommandError, clean, rfc3339, table};

/// The output of a successful verification.
pub(crate) struct Verification {
    pub text: String,
    pub json: Value,
}

impl Verification {
    /// Checks the attachments of a verified chain, and adds the results to the output.
    pub(crate) fn extend(
        &mut self,
        export: &Export,
        chain: &ChainState,
        args: &ChainVerifyArgs,
    ) -> Result<(), CommandError> {
        if let Some(proof) = &export.attachments.fork {
            history::verify_fork(&export.bundle, proof)
                .map_err(|error| forged(&format!("the attached proof of a fork is invalid: {error}")))?;
            let (left, right) = (&proof.left.seal, &proof.right.seal);
            return Err(CommandError::failed(
                format!(
                    "the chain has forked: its members sealed block {} as both {} and {}",
                    left.index, left.hash, right.hash
                ),
                "keep this proof, and find out whose data directory was copied or whose key was stolen",
            ));
        }
        self.cosignatures(export, chain, args)?;
        self.receipts(export)?;
        self.releases(export);
        args.at.map_or(Ok(()), |at_ms| self.roles(export, at_ms))
    }

    fn line(&mut self, line: &str) {
        self.text.extend(["\n", &clean(line)]);
    }

    /// Lists the release keys, and each upgrade under them with the members that verified their binary.
    fn releases(&mut self, export: &Export) {
        let (history, names) = (
            ReleaseHistory::of(&export.bundle.blocks),
            ChainNames::of(&export.bundle),
        );
        if history.keys().is_empty() && history.upgrades().is_empty() {
            return;
        }
        let keys = Vec::from_iter(history.keys().iter().map(ToString::to_string));
        keys.iter().for_each(|key| self.line(&format!("release key {key}")));
        let mut upgrades = Vec::new();
        for upgrade in history.upgrades() {
            let block = upgrade.block;
            let Some(signed) = upgrade.approval.signed() else {
                self.line(&format!("block {block}: rollback without a signature"));
                upgrades.push(json!({"block": block, "rollback": true}));
                continue;
            };
            let (version, signer) = (signed.manifest().version(), signed.signer().to_string());
            let members = Vec::from_iter(upgrade.verified.iter().map(|(member, _)| names.name(member)));
            let list = if members.is_empty() {
                "no member".to_owned()
            } else {
                members.join(", ")
            };
            self.line(&format!(
                "block {block}: upgrade to {version} signed by {signer}, verified by {list}"
            ));
            upgrades.push(json!({"block": block, "version": version, "signer": signer, "verifiedBy": members}));
        }
        self.json["release"] = json!({"keys": keys, "upgrades": upgrades});
    }

    fn cosignatures(
        &mut self,
        export: &Export,
        chain: &ChainState,
        args: &ChainVerifyArgs,
    ) -> Result<(), CommandError> {
        // A key that is given twice counts once.
        let keys: BTreeMap<_, _> = args.cosigner.iter().map(|key| (key.key(), key)).collect();
        let (mut valid, mut problems) = (Vec::new(), String::new());
        for key in keys.values() {
            match cosigning::verify(&export.attachments.cosigned, chain, key)
                .map(|seconds| rfc3339(seconds.saturating_mul(1000)))
            {
                Ok(time) => {
                    self.line(&format!("cosigned by {} at {time}", key.name()));
                    valid.push(json!({"name": key.name(), "time": time}));
                }
                Err(problem) => problems.extend(["; ", &problem]),
            }
        }
        let required = args.min_cosigners.map_or(keys.len(), usize::from);
        if valid.len() < required {
            return Err(CommandError::failed(
                format!(
                    "only {} of {required} required witnesses have cosigned this chain{problems}",
                    valid.len()
                ),
                "check `kubectl get chainwitnesses -o wide`, and export the chain again on a control member",
            ));
        }
        self.json["cosigners"] = valid.into();
        Ok(())
    }

    fn receipts(&mut self, export: &Export) -> Result<(), CommandError> {
        let mut all = Vec::new();
        for proof in &export.attachments.receipts {
            let (block, receipt, workload) = (
                proof.verify(&export.bundle).map_err(|error| forged(&error))?,
                &proof.spec,
                &proof.spec.workload,
            );
            self.line(&format!(
                "{} {}/{} was admitted at {} for {} (block {})",
                workload.kind, workload.namespace, workload.name, receipt.admitted_at, receipt.user, block.index
            ));
            for verdict in &receipt.verdicts {
                let result = verdict.signer.as_ref().map_or_else(
                    || "NOT verified, admitted with a warning".to_owned(),
                    |signer| format!("signed by {signer}"),
                );
                self.line(&format!("  {}", verdict.image));
                self.line(&format!("    policy {}: {result}", verdict.policy));
            }
            all.push(json!({"receipt": receipt, "block": block.index, "recordedAt": rfc3339(block.proposed_ms)}));
        }
        self.json["receipts"] = all.into();
        Ok(())
    }

    fn roles(&mut self, export: &Export, at_ms: u64) -> Result<(), CommandError> {
        let (bundle, time) = (&export.bundle, rfc3339(at_ms));
        let state = history::state_at(bundle, at_ms).ok_or_else(|| {
            CommandError::failed(
                format!("the cluster did not exist at {time}"),
                format!("choose a time after {}", rfc3339(bundle.genesis.created_ms)),
            )
        })?;
        let mut members =
            Vec::from_iter(state.admitted().iter().map(
                |(id, member)| json!({"name": member.name, "role": member.role, "class": state.class(id), "id": id}),
            ));
        members.sort_by_key(|member| member["name"].to_string());
        let is_last = state.height() == bundle.blocks.len() as u64;
        self.line(&format!(
            "roles at {time}, as of block {}{}:",
            state.height(),
            if is_last {
                ", the last in this copy of the chain"
            } else {
                ""
            }
        ));
        let row = |member: &Value| {
            ["name", "role", "class", "id"]
                .map(|field| member[field].as_str().unwrap_or_default().to_owned())
                .to_vec()
        };
        self.text.extend([
            "\n",
            &table(&["NAME", "ROLE", "CLASS", "ID"], members.iter().map(row).collect()),
        ]);
        self.json["at"] = json!({"time": time, "block": state.height(), "members": members});
        Ok(())
    }
}

fn forged(message: &str) -> CommandError {
    CommandError::failed(
        clean(message),
        "do not trust this file, which is corrupt or forged; export it again from a member",
    )
}
