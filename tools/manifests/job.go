package manifests

import (
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	netv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// tokenFile is the file in which `hizo login --kubernetes` expects the pod's token.
const tokenFile = "/var/run/secrets/hizo/token"

var audience = regexp.MustCompile(`^hizo:[0-9a-f]{32}$`)

// CheckJob returns all problems that would keep the Kubernetes Job in o from fetching its secrets
// from the given cluster.
func (o *Objects) CheckJob(cluster *Objects) []string {
	if len(o.Jobs) != 1 || len(o.CronJobs) != 1 || len(cluster.Sets) != 1 {
		return []string{"want one Job, one CronJob and one cluster"}
	}
	return append(o.jobPod(o.Jobs[0].Spec.Template, cluster),
		o.jobPod(o.CronJobs[0].Spec.JobTemplate.Spec.Template, cluster)...)
}

func (o *Objects) jobPod(pod corev1.PodTemplateSpec, cluster *Objects) []string {
	bad := slices.Concat(CheckRestricted("job", pod.Spec), o.CheckReferences("job", pod.Spec, nil))
	say := func(format string, args ...any) { bad = append(bad, "job: "+fmt.Sprintf(format, args...)) }
	c := pod.Spec.Containers[0]
	if !slices.Contains(c.Command, "--kubernetes") {
		say("does not log in by its pod's token")
	}

	m, _ := mount(c, tokenFile)
	found := false
	for _, v := range pod.Spec.Volumes {
		if v.Name != m.Name || v.Projected == nil {
			continue
		}
		for _, s := range v.Projected.Sources {
			if t := s.ServiceAccountToken; t != nil && m.MountPath+"/"+t.Path == tokenFile {
				found = true
				if !audience.MatchString(t.Audience) {
					say("the token's audience is %q, and a cluster's is hizo: and its id", t.Audience)
				}
				if t.ExpirationSeconds == nil || *t.ExpirationSeconds != 600 {
					say("the token does not have the shortest lifetime, 600 seconds")
				}
			}
		}
	}
	if !found {
		say("no token is projected to %s", tokenFile)
	}

	env, err := Environment(c, "", "")
	if err != nil {
		say("%v", err)
	}
	for _, e := range env {
		name, value, _ := strings.Cut(e, "=")
		switch name {
		case "HIZO_ADDRS":
			for addr := range strings.SplitSeq(value, ",") {
				if !cluster.isClientService(addr) {
					say("%s is no service of the cluster for clients", addr)
				}
			}
		case "HIZO_CACERT":
			ca, ok := mount(c, value)
			for _, v := range pod.Spec.Volumes {
				if v.Name == ca.Name && v.ConfigMap != nil {
					for _, cm := range o.ConfigMaps {
						if _, has := cm.Data[strings.TrimPrefix(value,
							ca.MountPath+"/")]; cm.Name == v.ConfigMap.Name && !has {
							say("%s is not in the configuration map", value)
						}
					}
				}
			}
			if !ok {
				say("%s is not mounted", value)
			}
		}
	}
	if !cluster.admitted(pod.Labels) {
		say("the cluster's network policies keep it out: its labels are %v", pod.Labels)
	}
	return bad
}

// isClientService reports whether addr is the host and port of a Kubernetes Service that is meant
// for Hizo's clients.
func (o *Objects) isClientService(addr string) bool {
	host, port, err := net.SplitHostPort(addr)
	for _, s := range o.Services {
		if err == nil && host == s.Name+"."+s.Namespace+".svc" && !s.Spec.PublishNotReadyAddresses {
			for _, p := range s.Spec.Ports {
				if fmt.Sprint(p.Port) == port {
					return true
				}
			}
		}
	}
	return false
}

// admitted reports whether a network policy lets pods with the given labels, in any namespace,
// reach Hizo's client port.
func (o *Objects) admitted(pod map[string]string) bool {
	for _, p := range o.Policies {
		for _, rule := range p.Spec.Ingress {
			at := slices.ContainsFunc(rule.Ports, func(p netv1.NetworkPolicyPort) bool {
				return p.Port != nil && p.Port.IntVal == clientsPort
			})
			for _, from := range rule.From {
				if from.NamespaceSelector == nil || len(from.NamespaceSelector.MatchLabels) > 0 ||
					from.PodSelector == nil {
					continue
				}
				s, err := metav1.LabelSelectorAsSelector(from.PodSelector)
				if at && err == nil && s.Matches(labels.Set(pod)) {
					return true
				}
			}
		}
	}
	return false
}
