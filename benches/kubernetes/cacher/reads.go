// The client that reads one pod through an API server. Each read is checked against the writes that
// were acknowledged before it began.

package main

import (
	"context"
	"fmt"
	"strconv"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/apis/example"
	"k8s.io/apiserver/pkg/storage"
)

const (
	podNamespace = "default"
	podName      = "web"
	podKey       = podPrefix + podNamespace + "/" + podName
	// How long updates and reads alternate at each rate of writes.
	staleCheckDuration = 500 * time.Millisecond
)

// read is one kind of consistent read.
type read struct {
	name string
	call func(*reader, context.Context, *apiServer) error
}

var reads = []read{{"get", (*reader).get}, {"list", (*reader).list}}

type reader struct {
	others *writer
	// The resource version of the pod's last write.
	version string
}

func (r *reader) createPod(ctx context.Context, server *apiServer) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	pod := &example.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: podNamespace, Name: podName}}
	var created example.Pod
	if err := server.pods.Create(ctx, podKey, pod, &created, 0); err != nil {
		return fmt.Errorf("creating the pod: %w", err)
	}
	r.version = created.ResourceVersion
	return nil
}

// measure starts each read when the last one has ended, and returns their times.
func (r *reader) measure(ctx context.Context, server *apiServer, kind read, duration time.Duration) ([]time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, duration+callTimeout)
	defer cancel()
	var times []time.Duration
	for end := time.Now().Add(duration); time.Now().Before(end); {
		begun := time.Now()
		if err := kind.call(r, ctx, server); err != nil {
			return nil, fmt.Errorf("a %s through %s members: %w", kind.name, server.name, err)
		}
		times = append(times, time.Since(begun))
	}
	return times, nil
}

// checkUpdates updates the pod through one API server, and at once reads it through the other. It
// tries each kind of read in both directions, and returns the number of reads.
func (r *reader) checkUpdates(ctx context.Context, servers [2]*apiServer) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, staleCheckDuration+callTimeout)
	defer cancel()
	count := 0
	for end := time.Now().Add(staleCheckDuration); time.Now().Before(end); {
		for _, kind := range reads {
			for i, server := range servers {
				if err := r.update(ctx, servers[1-i]); err != nil {
					return count, fmt.Errorf("updating the pod: %w", err)
				}
				if err := kind.call(r, ctx, server); err != nil {
					return count, fmt.Errorf("a %s through %s members, after an update: %w", kind.name, server.name, err)
				}
				count++
			}
		}
	}
	return count, nil
}

func (r *reader) update(ctx context.Context, server *apiServer) error {
	change := func(object runtime.Object, _ storage.ResponseMeta) (runtime.Object, *uint64, error) {
		pod := object.(*example.Pod)
		pod.Generation++
		return pod, nil, nil
	}
	var updated example.Pod
	if err := server.pods.GuaranteedUpdate(ctx, podKey, &updated, false, nil, change, nil); err != nil {
		return err
	}
	if updated.ResourceVersion == r.version {
		return fmt.Errorf("it still has version %s", r.version)
	}
	r.version = updated.ResourceVersion
	return nil
}

func (r *reader) get(ctx context.Context, server *apiServer) error {
	var pod example.Pod
	if err := server.pods.Get(ctx, podKey, storage.GetOptions{}, &pod); err != nil {
		return err
	}
	return r.checkVersion(&pod)
}

func (r *reader) list(ctx context.Context, server *apiServer) error {
	acknowledged := r.others.revision.Load()
	var list example.PodList
	options := storage.ListOptions{Recursive: true, Predicate: storage.Everything}
	if err := server.pods.GetList(ctx, podPrefix, options, &list); err != nil {
		return err
	}
	revision, err := strconv.ParseInt(list.ResourceVersion, 10, 64)
	if err != nil {
		return err
	}
	if revision < acknowledged {
		return fmt.Errorf("a stale read: revision %d was acknowledged, but the list is at %d", acknowledged, revision)
	}
	if len(list.Items) != 1 {
		return fmt.Errorf("the list has %d pods instead of one", len(list.Items))
	}
	return r.checkVersion(&list.Items[0])
}

func (r *reader) checkVersion(pod *example.Pod) error {
	if pod.ResourceVersion != r.version {
		return fmt.Errorf("a stale read: version %s was acknowledged, but the pod has %s", r.version, pod.ResourceVersion)
	}
	return nil
}
