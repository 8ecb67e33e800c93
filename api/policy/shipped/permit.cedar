// What each role may do. Compiled into the server; cannot be changed by a
// running cluster. SecurityEngineers rule secrets, vaults, identities and
// policies, and say which node may hold key shares. They do not inject, run
// the cluster or read its audit log, unless they hold those roles as well.

@id("shipped/security-engineer-secrets")
permit (
  principal in Hizo::Role::"SecurityEngineer",
  action in [
    Hizo::Action::"reveal", Hizo::Action::"put", Hizo::Action::"list", Hizo::Action::"versions",
    Hizo::Action::"delete", Hizo::Action::"undelete", Hizo::Action::"destroy", Hizo::Action::"watch",
    Hizo::Action::"consumer.list", Hizo::Action::"vault.create", Hizo::Action::"vault.list",
    Hizo::Action::"vault.delegate", Hizo::Action::"share.add", Hizo::Action::"share.remove",
    Hizo::Action::"share.list", Hizo::Action::"vault.delete", Hizo::Action::"vault.max-age"
  ],
  resource
);

// A Writer stores values, and can never reveal them.
@id("shipped/writer")
permit (
  principal in Hizo::Role::"Writer",
  action in [
    Hizo::Action::"put", Hizo::Action::"list", Hizo::Action::"versions", Hizo::Action::"vault.list"
  ],
  resource
);

@id("shipped/security-engineer-identities")
permit (
  principal in Hizo::Role::"SecurityEngineer",
  action in [
    Hizo::Action::"user.create", Hizo::Action::"user.list", Hizo::Action::"user.disable", Hizo::Action::"password.set",
    Hizo::Action::"role.grant", Hizo::Action::"role.revoke", Hizo::Action::"role.list",
    Hizo::Action::"workload.create", Hizo::Action::"workload.list", Hizo::Action::"workload.secret-id",
    Hizo::Action::"certificate.issue", Hizo::Action::"token.revoke",
    Hizo::Action::"link.create", Hizo::Action::"passkey.list", Hizo::Action::"passkey.revoke"
  ],
  resource
);

@id("shipped/security-engineer-policies")
permit (
  principal in Hizo::Role::"SecurityEngineer",
  action in [
    Hizo::Action::"policy.put", Hizo::Action::"policy.list", Hizo::Action::"policy.get",
    Hizo::Action::"policy.delete", Hizo::Action::"policy.explain"
  ],
  resource
);

// Approving a node lets it open the cluster's keys, and so does taking its
// quarantine back, so neither is the Operator's to do; to approve one has to
// see the members.
@id("shipped/security-engineer-nodes")
permit (
  principal in Hizo::Role::"SecurityEngineer",
  action in [Hizo::Action::"cluster.approve", Hizo::Action::"cluster.lift", Hizo::Action::"cluster.members", Hizo::Action::"cluster.attest"],
  resource
);

@id("shipped/operator")
permit (
  principal in Hizo::Role::"Operator",
  action in [
    Hizo::Action::"cluster.members", Hizo::Action::"cluster.attest", Hizo::Action::"cluster.join-token", Hizo::Action::"cluster.remove",
    Hizo::Action::"cluster.quarantine", Hizo::Action::"cluster.seal",
    Hizo::Action::"cluster.promote", Hizo::Action::"cluster.demote", Hizo::Action::"cluster.transfer-leader",
    Hizo::Action::"cluster.configure", Hizo::Action::"cluster.correct-time"
  ],
  resource
);

// Rotating keys releases nothing; who the key holders are decides who can open
// the cluster, so that is not the Operator's to say.
@id("shipped/operator-keys")
permit (
  principal in Hizo::Role::"Operator",
  action in [Hizo::Action::"keys.rotate", Hizo::Action::"keys.schedule", Hizo::Action::"keys.list", Hizo::Action::"keys.confirm"],
  resource
);

// Granted is the workload that a SecurityEngineer has named as the publisher.
@id("shipped/publish-id-keys")
permit (principal, action == Hizo::Action::"id-token.publish", resource)
when { principal in Hizo::Role::"SecurityEngineer" || principal is Hizo::Workload && context.granted };

// A backup opens with the key holders' shares only: making one releases nothing.
@id("shipped/operator-backups")
permit (
  principal in Hizo::Role::"Operator",
  action in [Hizo::Action::"backup.create", Hizo::Action::"backup.list"],
  resource
);

@id("shipped/security-engineer-backups")
permit (
  principal in Hizo::Role::"SecurityEngineer",
  action in [Hizo::Action::"backup.create", Hizo::Action::"backup.list"],
  resource
);

@id("shipped/security-engineer-keys")
permit (
  principal in Hizo::Role::"SecurityEngineer",
  action in [
    Hizo::Action::"vault.rotate-key", Hizo::Action::"keys.rotate", Hizo::Action::"keys.schedule", Hizo::Action::"keys.list",
    Hizo::Action::"keys.confirm", Hizo::Action::"keys.holders"
  ],
  resource
);

// Whoever has to replace a leaked value must know who got it. Addresses and
// reasons need audit.read.
@id("shipped/security-engineer-releases")
permit (principal in Hizo::Role::"SecurityEngineer", action == Hizo::Action::"audit.releases", resource);

@id("shipped/auditor-releases")
permit (principal in Hizo::Role::"Auditor", action == Hizo::Action::"audit.releases", resource);

// Auditors read all metadata, but nothing that compares values or contacts a target server.
@id("shipped/auditor-metadata")
permit (
  principal in Hizo::Role::"Auditor",
  action in [
    Hizo::Action::"user.list", Hizo::Action::"role.list", Hizo::Action::"workload.list",
    Hizo::Action::"policy.list", Hizo::Action::"policy.get", Hizo::Action::"share.list",
    Hizo::Action::"issuer.list", Hizo::Action::"issuer.get", Hizo::Action::"binding.list",
    Hizo::Action::"binding.get", Hizo::Action::"upstream.list", Hizo::Action::"lease.role.list",
    Hizo::Action::"rotation.list", Hizo::Action::"rotation.show", Hizo::Action::"list", Hizo::Action::"versions",
    Hizo::Action::"consumer.list", Hizo::Action::"vault.list", Hizo::Action::"policy.explain",
    Hizo::Action::"passkey.list", Hizo::Action::"pipeline.list", Hizo::Action::"pipeline.show",
    Hizo::Action::"lease.list", Hizo::Action::"lease.failed.list", Hizo::Action::"keys.list",
    Hizo::Action::"cluster.members", Hizo::Action::"backup.list", Hizo::Action::"watch"
  ],
  resource
);

@id("shipped/auditor")
permit (
  principal in Hizo::Role::"Auditor",
  action in [Hizo::Action::"audit.read", Hizo::Action::"audit.export", Hizo::Action::"audit.prove", Hizo::Action::"audit.verify"],
  resource
);

// A change of a sink or of the retention can destroy evidence, so one role proposes it and another confirms it.
@id("shipped/propose-sinks")
permit (principal, action in [Hizo::Action::"sink.try", Hizo::Action::"sink.put", Hizo::Action::"sink.delete", Hizo::Action::"retention.set"], resource)
when { principal in Hizo::Role::"Auditor" };

@id("shipped/confirm-sinks")
permit (principal, action in [Hizo::Action::"sink.confirm"], resource)
when { principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/cancel-sinks")
permit (principal, action in [Hizo::Action::"sink.cancel"], resource)
when { principal in Hizo::Role::"Auditor" || principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/list-sinks")
permit (principal, action in [Hizo::Action::"sink.list"], resource)
when { principal in Hizo::Role::"Auditor" || principal in Hizo::Role::"SecurityEngineer" || principal in Hizo::Role::"Operator" };

@id("shipped/resend-sinks")
permit (principal, action in [Hizo::Action::"sink.resend"], resource)
when { principal in Hizo::Role::"Auditor" || principal in Hizo::Role::"Operator" };

@id("shipped/everybody")
permit (
  principal,
  action in [Hizo::Action::"whoami", Hizo::Action::"status", Hizo::Action::"search", Hizo::Action::"cluster.status"],
  resource
);

// One's own password, passkeys and tokens, and why one was rejected.
@id("shipped/oneself")
permit (
  principal,
  action in [
    Hizo::Action::"password.set", Hizo::Action::"token.revoke", Hizo::Action::"token.renew", Hizo::Action::"policy.explain",
    Hizo::Action::"passkey.enroll", Hizo::Action::"passkey.list", Hizo::Action::"passkey.revoke"
  ],
  resource
)
when { resource == principal };

// What a SecurityEngineer granted to a pipeline, the workloads and people that run it get.
// A policy that forbids it wins.
@id("shipped/granted-to-pipeline")
permit (
  principal,
  action in [
    Hizo::Action::"inject", Hizo::Action::"open", Hizo::Action::"lease", Hizo::Action::"connect",
    Hizo::Action::"watch", Hizo::Action::"consume"
  ],
  resource
)
when { context.granted && (principal is Hizo::Workload || principal is Hizo::User) };

@id("shipped/security-engineer-pipelines")
permit (
  principal in Hizo::Role::"SecurityEngineer",
  action in [Hizo::Action::"pipeline.grant", Hizo::Action::"pipeline.delete"],
  resource
);

@id("shipped/pipeline-owner")
permit (
  principal,
  action in [
    Hizo::Action::"pipeline.create", Hizo::Action::"pipeline.list", Hizo::Action::"pipeline.show",
    Hizo::Action::"pipeline.set", Hizo::Action::"pipeline.key", Hizo::Action::"pipeline.rotate-key",
    Hizo::Action::"pipeline.revoke-encrypted", Hizo::Action::"pipeline.reencrypt", Hizo::Action::"vault.list"
  ],
  resource
)
when { principal in Hizo::Role::"PipelineOwner" || principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/runner-sees-pipeline")
permit (
  principal is Hizo::User,
  action in [
    Hizo::Action::"pipeline.list", Hizo::Action::"pipeline.show"
  ],
  resource
)
when { context.granted };

@id("shipped/security-engineer-leases")
permit (
  principal in Hizo::Role::"SecurityEngineer",
  action in [
    Hizo::Action::"lease.role.put", Hizo::Action::"lease.role.list", Hizo::Action::"lease.role.delete",
    Hizo::Action::"lease.list", Hizo::Action::"lease.revoke"
  ],
  resource
);

@id("shipped/security-engineer-upstreams")
permit (
  principal in Hizo::Role::"SecurityEngineer",
  action in [Hizo::Action::"upstream.put", Hizo::Action::"upstream.check", Hizo::Action::"upstream.list", Hizo::Action::"upstream.delete"],
  resource
);

@id("shipped/own-leases")
permit (principal, action in [Hizo::Action::"lease.list", Hizo::Action::"lease.revoke"], resource)
when { resource == principal };

// A user that could not be dropped is the Operator's business too: it takes a reachable server.
@id("shipped/operator-failed-leases")
permit (
  principal,
  action in [Hizo::Action::"lease.failed.list", Hizo::Action::"lease.failed.retry", Hizo::Action::"lease.failed.clear"],
  resource
)
when { principal in Hizo::Role::"Operator" || principal in Hizo::Role::"SecurityEngineer" };

@id("shipped/security-engineer-rotations")
permit (
  principal in Hizo::Role::"SecurityEngineer",
  action in [
    Hizo::Action::"rotation.set", Hizo::Action::"rotation.use", Hizo::Action::"rotation.list", Hizo::Action::"rotation.show",
    Hizo::Action::"rotation.run", Hizo::Action::"rotation.pause", Hizo::Action::"rotation.delete"
  ],
  resource
);

// Trusted identity providers, and the bindings that map their tokens to workloads.
@id("shipped/security-engineer-federation")
permit (
  principal in Hizo::Role::"SecurityEngineer",
  action in [
    Hizo::Action::"issuer.put", Hizo::Action::"issuer.list", Hizo::Action::"issuer.get", Hizo::Action::"issuer.delete",
    Hizo::Action::"binding.put", Hizo::Action::"binding.list", Hizo::Action::"binding.get", Hizo::Action::"binding.delete", Hizo::Action::"binding.test"
  ],
  resource
);

// A workload follows its own pipeline, and takes itself off the list of
// consumers.
@id("shipped/own-pipeline")
permit (
  principal is Hizo::Workload,
  action in [Hizo::Action::"watch", Hizo::Action::"consume"],
  resource is Hizo::Workload
)
when { resource == principal };
