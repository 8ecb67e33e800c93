package fsm

// checkPipelines checks that each workload runs exactly the pipeline that names it.
func (v *verifier) checkPipelines() {
	runners := 0
	for name, o := range v.objects {
		switch o := o.(type) {
		case *Pipeline:
			if name != ObjPipeline(o.Vault, o.Name) || !o.valid() || v.objects[ObjVault(o.Vault)] == nil {
				v.reportf("pipeline %q: %+v", name, *o)
			}
			for _, id := range o.Identities {
				runners++
				if r := find[runner](v, ObjRunner(id)); r == nil || r.Vault != o.Vault || r.Name != o.Name {
					v.reportf("%q runs another pipeline than %q", id, name)
				}
			}
		case *PipelineUser:
			if name != o.name() || v.objects[ObjPipeline(o.Vault, o.Pipeline)] == nil || enabled(v, o.Principal) != CodeOK {
				v.reportf("grant %q belongs to no pipeline, or to no enabled user", name)
			}
		case *runner:
			runners--
		case *SealedValueRevocation:
			if name != ObjSealedValueRevocation(o.Vault, o.Pipeline, o.Digest) || v.objects[ObjPipeline(o.Vault, o.Pipeline)] == nil {
				v.reportf("revocation %q belongs to no pipeline", name)
			}
		}
	}
	if runners != 0 {
		v.reportf("pipelines name %d more workloads than run one", runners)
	}
}
