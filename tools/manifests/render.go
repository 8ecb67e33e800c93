// Package manifests checks the files in deploy/kubernetes without a Kubernetes cluster. It renders
// them like `kubectl kustomize`, and strictly decodes every object into its Kubernetes type. Then
// it checks that the objects are consistent with each other. It is a separate module, because
// nothing else needs the Kubernetes packages.
package manifests

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	netv1 "k8s.io/api/networking/v1"
	policyv1 "k8s.io/api/policy/v1"
	"sigs.k8s.io/kustomize/api/krusty"
	"sigs.k8s.io/kustomize/kyaml/filesys"
	"sigs.k8s.io/yaml"
)

// Objects holds the Kubernetes objects rendered from one kustomize directory.
type Objects struct {
	Namespaces  []corev1.Namespace
	Accounts    []corev1.ServiceAccount
	ConfigMaps  []corev1.ConfigMap
	Services    []corev1.Service
	Sets        []appsv1.StatefulSet
	Jobs        []batchv1.Job
	CronJobs    []batchv1.CronJob
	Disruptions []policyv1.PodDisruptionBudget
	Policies    []netv1.NetworkPolicy
}

// Load copies a directory into memory, so that tests can change it.
func Load(dir string) (filesys.FileSystem, error) {
	mem := filesys.MakeFsInMemory()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		data, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(dir, path)
		if err != nil {
			return err
		}
		return mem.WriteFile("/"+filepath.ToSlash(rel), data)
	})
	return mem, err
}

// Render renders an overlay and decodes its objects. It returns an error for unknown and duplicate
// fields, and for kinds that this package does not check.
func Render(files filesys.FileSystem, overlay string) (*Objects, error) {
	made, err := krusty.MakeKustomizer(krusty.MakeDefaultOptions()).Run(files, "/"+overlay)
	if err != nil {
		return nil, err
	}
	var all Objects
	for _, r := range made.Resources() {
		text, err := r.AsYAML()
		if err != nil {
			return nil, err
		}
		id := r.GetApiVersion() + " " + r.GetKind()
		switch id {
		case "v1 Namespace":
			err = decode(text, &all.Namespaces)
		case "v1 ServiceAccount":
			err = decode(text, &all.Accounts)
		case "v1 ConfigMap":
			err = decode(text, &all.ConfigMaps)
		case "v1 Service":
			err = decode(text, &all.Services)
		case "apps/v1 StatefulSet":
			err = decode(text, &all.Sets)
		case "batch/v1 Job":
			err = decode(text, &all.Jobs)
		case "batch/v1 CronJob":
			err = decode(text, &all.CronJobs)
		case "policy/v1 PodDisruptionBudget":
			err = decode(text, &all.Disruptions)
		case "networking.k8s.io/v1 NetworkPolicy":
			err = decode(text, &all.Policies)
		default:
			err = fmt.Errorf("package manifests does not check this kind")
		}
		if err != nil {
			return nil, fmt.Errorf("%s %s: %w", id, r.GetName(), err)
		}
	}
	return &all, nil
}

func decode[T any](text []byte, list *[]T) error {
	var object T
	if err := yaml.UnmarshalStrict(text, &object); err != nil {
		return err
	}
	*list = append(*list, object)
	return nil
}
