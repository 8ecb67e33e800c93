// What no permit can give, whoever wrote it.

@id("shipped/only-shares-cross-vaults")
@reason("it is in another vault, whose SecurityEngineer has to share it with `hizo vault share add`")
forbid (
  principal,
  action in [
    Hizo::Action::"inject", Hizo::Action::"lease", Hizo::Action::"connect", Hizo::Action::"watch",
    Hizo::Action::"consume", Hizo::Action::"list", Hizo::Action::"versions", Hizo::Action::"consumer.list",
    Hizo::Action::"open"
  ],
  resource
)
when { context.foreign };

@id("shipped/only-security-engineers-reveal")
@reason("only the role SecurityEngineer reveals values; a workload has them injected")
forbid (principal, action == Hizo::Action::"reveal", resource)
unless { principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/only-runs-inject")
@reason("a person has values injected only as a pipeline, where a SecurityEngineer allowed it")
forbid (principal, action == Hizo::Action::"inject", resource)
unless { principal is Hizo::Workload || principal is Hizo::User && context.granted };

@id("shipped/only-writers-change-secrets")
@reason("only the roles SecurityEngineer and Writer change secrets")
forbid (
  principal,
  action in [
    Hizo::Action::"put", Hizo::Action::"delete", Hizo::Action::"destroy"
  ],
  resource
)
unless { principal in Hizo::Role::"SecurityEngineer" || principal in Hizo::Role::"Writer" };

@id("shipped/only-security-engineers-undelete")
@reason("only the role SecurityEngineer restores deleted versions")
forbid (principal, action == Hizo::Action::"undelete", resource)
unless { principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/only-pipelines-list")
@reason("names of secrets are shown to SecurityEngineers, Writers and Auditors, and where a policy permits to PipelineOwners and workloads")
forbid (principal, action in [Hizo::Action::"list", Hizo::Action::"versions"], resource)
unless {
  principal in Hizo::Role::"SecurityEngineer" ||
  principal in Hizo::Role::"Writer" ||
  principal in Hizo::Role::"Auditor" ||
  principal in Hizo::Role::"PipelineOwner" ||
  principal is Hizo::Workload
};

@id("shipped/only-security-engineers-manage")
@reason("only the role SecurityEngineer manages vaults, identities and policies, approves nodes and lifts their quarantine")
forbid (
  principal,
  action in [
    Hizo::Action::"vault.create", Hizo::Action::"user.create", Hizo::Action::"user.disable",
    Hizo::Action::"role.grant", Hizo::Action::"role.revoke", Hizo::Action::"workload.create",
    Hizo::Action::"workload.secret-id", Hizo::Action::"certificate.issue", Hizo::Action::"link.create",
    Hizo::Action::"policy.put", Hizo::Action::"policy.delete", Hizo::Action::"cluster.approve",
    Hizo::Action::"cluster.lift", Hizo::Action::"vault.delegate", Hizo::Action::"share.add",
    Hizo::Action::"share.remove", Hizo::Action::"vault.delete", Hizo::Action::"vault.max-age"
  ],
  resource
)
unless { principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/only-two-roles-read-settings")
@reason("only the roles SecurityEngineer and Auditor see identities, policies and other settings")
forbid (
  principal,
  action in [
    Hizo::Action::"user.list", Hizo::Action::"role.list", Hizo::Action::"workload.list",
    Hizo::Action::"policy.list", Hizo::Action::"policy.get", Hizo::Action::"share.list",
    Hizo::Action::"issuer.list", Hizo::Action::"issuer.get", Hizo::Action::"binding.list",
    Hizo::Action::"binding.get", Hizo::Action::"upstream.list", Hizo::Action::"lease.role.list",
    Hizo::Action::"rotation.list", Hizo::Action::"rotation.show"
  ],
  resource
)
unless { principal in Hizo::Role::"SecurityEngineer" || principal in Hizo::Role::"Auditor" };

@id("shipped/only-roles-list-vaults")
@reason("only the roles SecurityEngineer, Auditor, PipelineOwner and Writer list vaults")
forbid (principal, action == Hizo::Action::"vault.list", resource)
unless {
  principal in Hizo::Role::"SecurityEngineer" ||
  principal in Hizo::Role::"Auditor" ||
  principal in Hizo::Role::"PipelineOwner" ||
  principal in Hizo::Role::"Writer"
};

@id("shipped/only-ones-own-access")
@reason("only the roles SecurityEngineer and Auditor see the access of others than oneself")
forbid (
  principal,
  action in [
    Hizo::Action::"policy.explain", Hizo::Action::"passkey.list", Hizo::Action::"lease.list"
  ],
  resource
)
unless {
  principal in Hizo::Role::"SecurityEngineer" ||
  principal in Hizo::Role::"Auditor" ||
  resource == principal
};

@id("shipped/only-ones-own")
@reason("only the role SecurityEngineer does this for others than oneself")
forbid (
  principal,
  action in [
    Hizo::Action::"password.set", Hizo::Action::"token.revoke", Hizo::Action::"passkey.revoke"
  ],
  resource
)
unless { principal in Hizo::Role::"SecurityEngineer" || resource == principal };

@id("shipped/only-ones-own-passkey")
@reason("a passkey is added by its owner only")
forbid (principal, action == Hizo::Action::"passkey.enroll", resource)
unless { resource == principal };

@id("shipped/only-ones-own-renewal")
@reason("a token is renewed by its owner only")
forbid (principal, action == Hizo::Action::"token.renew", resource)
unless { resource == principal };

@id("shipped/only-two-roles-see-releases")
@reason("only the roles Auditor and SecurityEngineer see who got a value")
forbid (principal, action == Hizo::Action::"audit.releases", resource)
unless { principal in Hizo::Role::"Auditor" || principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/only-auditors-audit")
@reason("only the role Auditor reads the audit log")
forbid (
  principal,
  action in [Hizo::Action::"audit.read", Hizo::Action::"audit.export", Hizo::Action::"audit.prove", Hizo::Action::"audit.verify"],
  resource
)
unless { principal in Hizo::Role::"Auditor" };

@id("shipped/only-operators-operate")
@reason("only the role Operator runs the cluster")
forbid (
  principal,
  action in [
    Hizo::Action::"cluster.join-token", Hizo::Action::"cluster.remove", Hizo::Action::"cluster.quarantine", Hizo::Action::"cluster.seal",
    Hizo::Action::"cluster.promote", Hizo::Action::"cluster.demote", Hizo::Action::"cluster.transfer-leader",
    Hizo::Action::"cluster.configure", Hizo::Action::"cluster.correct-time"
  ],
  resource
)
unless { principal in Hizo::Role::"Operator" };

@id("shipped/only-operators-attest")
@reason("only the roles Operator and SecurityEngineer attest nodes")
forbid (principal, action == Hizo::Action::"cluster.attest", resource)
unless { principal in Hizo::Role::"Operator" || principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/only-some-see-the-cluster")
@reason("only the roles Operator, SecurityEngineer and Auditor see the members, keys, backups and failed leases")
forbid (
  principal,
  action in [
    Hizo::Action::"cluster.members", Hizo::Action::"keys.list", Hizo::Action::"lease.failed.list",
    Hizo::Action::"backup.list"
  ],
  resource
)
unless {
  principal in Hizo::Role::"Operator" ||
  principal in Hizo::Role::"SecurityEngineer" ||
  principal in Hizo::Role::"Auditor"
};

@id("shipped/only-security-engineers-change-who-unseals")
@reason("only the role SecurityEngineer rotates a vault's key by hand and says who the key holders are")
forbid (principal, action in [Hizo::Action::"vault.rotate-key", Hizo::Action::"keys.holders"], resource)
unless { principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/only-operators-rotate-keys")
@reason("only the roles Operator and SecurityEngineer rotate the cluster's keys")
forbid (
  principal,
  action in [Hizo::Action::"keys.rotate", Hizo::Action::"keys.schedule", Hizo::Action::"keys.confirm"],
  resource
)
unless { principal in Hizo::Role::"Operator" || principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/only-the-publisher-publishes")
@reason("only the role SecurityEngineer and the workload of `hizo auth id-token setup --publisher` publish the keys for ID tokens")
forbid (principal, action == Hizo::Action::"id-token.publish", resource)
unless { principal in Hizo::Role::"SecurityEngineer" || principal is Hizo::Workload && context.granted };

@id("shipped/only-operators-back-up")
@reason("only the roles Operator and SecurityEngineer make backups")
forbid (principal, action == Hizo::Action::"backup.create", resource)
unless { principal in Hizo::Role::"Operator" || principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/only-some-propose-sinks")
@reason("only the role Auditor tries and proposes sinks and a retention")
forbid (principal, action in [Hizo::Action::"sink.try", Hizo::Action::"sink.put", Hizo::Action::"sink.delete", Hizo::Action::"retention.set"], resource)
unless { principal in Hizo::Role::"Auditor" };

@id("shipped/only-some-confirm-sinks")
@reason("only the role SecurityEngineer confirms a change of a sink or of the retention")
forbid (principal, action in [Hizo::Action::"sink.confirm"], resource)
unless { principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/only-some-cancel-sinks")
@reason("only the roles Auditor and SecurityEngineer cancel a change of a sink or of the retention")
forbid (principal, action in [Hizo::Action::"sink.cancel"], resource)
unless { principal in Hizo::Role::"Auditor" || principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/only-some-list-sinks")
@reason("only the roles Auditor, SecurityEngineer and Operator see the sinks")
forbid (principal, action in [Hizo::Action::"sink.list"], resource)
unless { principal in Hizo::Role::"Auditor" || principal in Hizo::Role::"SecurityEngineer" || principal in Hizo::Role::"Operator" };

@id("shipped/only-some-resend-sinks")
@reason("only the roles Auditor and Operator have records sent again")
forbid (principal, action in [Hizo::Action::"sink.resend"], resource)
unless { principal in Hizo::Role::"Auditor" || principal in Hizo::Role::"Operator" };

@id("shipped/only-pipelines-open")
@reason("encrypted variables are decrypted only for a run of the pipeline that declares them")
forbid (principal, action == Hizo::Action::"open", resource)
unless { context.granted };

@id("shipped/only-security-engineers-grant")
@reason("only the role SecurityEngineer says who runs a pipeline, and which variables and references it gets, and deletes pipelines")
forbid (principal, action in [Hizo::Action::"pipeline.grant", Hizo::Action::"pipeline.delete"], resource)
unless { principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/only-pipeline-owners-own")
@reason("only the roles PipelineOwner and SecurityEngineer create pipelines, rotate their keys, and change, re-encrypt and revoke encrypted variables")
forbid (
  principal,
  action in [
    Hizo::Action::"pipeline.create", Hizo::Action::"pipeline.set", Hizo::Action::"pipeline.key",
    Hizo::Action::"pipeline.rotate-key", Hizo::Action::"pipeline.revoke-encrypted",
    Hizo::Action::"pipeline.reencrypt"
  ],
  resource
)
unless { principal in Hizo::Role::"PipelineOwner" || principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/only-some-see-pipelines")
@reason("a pipeline is shown to PipelineOwners, SecurityEngineers, Auditors and the users who run it")
forbid (principal, action in [Hizo::Action::"pipeline.list", Hizo::Action::"pipeline.show"], resource)
unless {
  principal in Hizo::Role::"PipelineOwner" ||
  principal in Hizo::Role::"SecurityEngineer" ||
  principal in Hizo::Role::"Auditor" ||
  principal is Hizo::User && context.granted
};

@id("shipped/only-runs-connect")
@reason("a person connects only as a pipeline, where a SecurityEngineer allowed it")
forbid (principal, action == Hizo::Action::"connect", resource)
unless { principal is Hizo::Workload || principal is Hizo::User && context.granted };

@id("shipped/only-security-engineers-manage-upstreams")
@reason("only the role SecurityEngineer says where a credential may go")
forbid (
  principal,
  action in [Hizo::Action::"upstream.put", Hizo::Action::"upstream.check", Hizo::Action::"upstream.delete"],
  resource
)
unless { principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/only-runs-lease")
@reason("a person gets leases only as a pipeline, where a SecurityEngineer allowed it")
forbid (principal, action == Hizo::Action::"lease", resource)
unless { principal is Hizo::Workload || principal is Hizo::User && context.granted };

@id("shipped/only-security-engineers-manage-leases")
@reason("only the role SecurityEngineer says what is leased where")
forbid (
  principal,
  action in [Hizo::Action::"lease.role.put", Hizo::Action::"lease.role.delete"],
  resource
)
unless { principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/only-ones-own-leases")
@reason("only the role SecurityEngineer revokes the leases of others than oneself")
forbid (principal, action == Hizo::Action::"lease.revoke", resource)
unless { principal in Hizo::Role::"SecurityEngineer" || resource == principal };

@id("shipped/only-operators-clear-failed-leases")
@reason("only the roles Operator and SecurityEngineer retry and clear users that could not be dropped")
forbid (
  principal,
  action in [Hizo::Action::"lease.failed.retry", Hizo::Action::"lease.failed.clear"],
  resource
)
unless { principal in Hizo::Role::"Operator" || principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/only-security-engineers-rotate")
@reason("only the role SecurityEngineer says what is rotated, when and where")
forbid (
  principal,
  action in [
    Hizo::Action::"rotation.set", Hizo::Action::"rotation.use", Hizo::Action::"rotation.run",
    Hizo::Action::"rotation.pause", Hizo::Action::"rotation.delete"
  ],
  resource
)
unless { principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/only-security-engineers-federate")
@reason("only the role SecurityEngineer manages issuers and bindings")
forbid (
  principal,
  action in [
    Hizo::Action::"issuer.put", Hizo::Action::"issuer.delete", Hizo::Action::"binding.put",
    Hizo::Action::"binding.delete", Hizo::Action::"binding.test"
  ],
  resource
)
unless { principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/only-pipelines-watch")
@reason("changes of secrets, and who uses them, are shown to SecurityEngineers and Auditors, and where a policy permits to PipelineOwners and workloads")
forbid (
  principal,
  action in [Hizo::Action::"watch", Hizo::Action::"consumer.list"],
  resource
)
unless {
  principal in Hizo::Role::"SecurityEngineer" ||
  principal in Hizo::Role::"Auditor" ||
  principal in Hizo::Role::"PipelineOwner" ||
  principal is Hizo::Workload ||
  action == Hizo::Action::"watch" && context.granted
};

@id("shipped/only-runs-consume")
@reason("a person registers as a consumer only as a pipeline, where a SecurityEngineer allowed it")
forbid (principal, action == Hizo::Action::"consume", resource)
unless { principal is Hizo::Workload || principal is Hizo::User && context.granted };
