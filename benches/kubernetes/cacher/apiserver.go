// The part of an API server that stores pods: Kubernetes' own storage layer behind its watch cache.

package main

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/apis/example"
	examplev1 "k8s.io/apiserver/pkg/apis/example/v1"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/cacher"
	"k8s.io/apiserver/pkg/storage/cacher/delegator"
	"k8s.io/apiserver/pkg/storage/storagebackend"
	"k8s.io/apiserver/pkg/storage/storagebackend/factory"
	"stele.dev/benches/launcher"
)

const (
	registryPrefix = "/registry"
	podPrefix      = "/pods/"
)

var podResource = schema.GroupResource{Resource: "pods"}

var errNotCached = errors.New("the watch cache did not serve the read")

// apiServer must be stopped, also after a failed start.
type apiServer struct {
	// Names its members in the report.
	name  string
	pods  storage.Interface
	codec runtime.Codec
	stops []func()
}

// start sends the watch to watchURLs over a connection of its own. If there are none, the watch
// shares the connection of the other calls, as in a real API server.
func (s *apiServer) start(ctx context.Context, urls, watchURLs []string) error {
	var err error
	if s.codec, err = newCodec(); err != nil {
		return err
	}
	store, err := s.openStore(urls)
	if err != nil {
		return err
	}
	if watchURLs != nil {
		watched, err := s.openStore(watchURLs)
		if err != nil {
			return err
		}
		store = splitStore{Interface: store, watched: watched}
	}

	cache, err := cacher.NewCacherFromConfig(cacher.Config{
		Storage:             store,
		Versioner:           storage.APIObjectVersioner{},
		GroupResource:       podResource,
		ResourcePrefix:      podPrefix,
		EventsHistoryWindow: cacher.DefaultEventFreshDuration,
		KeyFunc:             keyOf,
		GetAttrsFunc:        storage.DefaultNamespaceScopedAttr,
		NewFunc:             newPod,
		NewListFunc:         newPodList,
		Codec:               s.codec,
	})
	if err != nil {
		return err
	}
	pods := cacher.NewCacheDelegator(cache, noFallback{store})
	s.pods = pods
	s.stops = append(s.stops, cache.Stop, pods.Stop)
	return awaitCache(ctx, cache)
}

func (s *apiServer) stop() {
	for _, stop := range slices.Backward(s.stops) {
		stop()
	}
}

func (s *apiServer) openStore(urls []string) (storage.Interface, error) {
	config := storagebackend.NewDefaultConfig(registryPrefix, s.codec)
	config.Transport.ServerList = urls
	config.CompactionInterval = 0
	store, destroy, err := factory.Create(*config.ForResource(podResource), newPod, newPodList, splitKey, podPrefix)
	if err != nil {
		return nil, err
	}
	s.stops = append(s.stops, destroy)
	return store, nil
}

func awaitCache(ctx context.Context, cache *cacher.Cacher) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	if err := cache.Wait(ctx); err != nil {
		return fmt.Errorf("filling the watch cache: %w", err)
	}
	// Kubernetes checks the members' versions in the background.
	for !delegator.ConsistentReadSupported() {
		if !launcher.Sleep(ctx, pollInterval) {
			return fmt.Errorf("consistent reads from the cache were not enabled: %w", ctx.Err())
		}
	}
	return nil
}

func newCodec() (runtime.Codec, error) {
	scheme := runtime.NewScheme()
	metav1.AddToGroupVersion(scheme, metav1.SchemeGroupVersion)
	if err := errors.Join(example.AddToScheme(scheme), examplev1.AddToScheme(scheme)); err != nil {
		return nil, err
	}
	return serializer.NewCodecFactory(scheme).LegacyCodec(examplev1.SchemeGroupVersion), nil
}

func newPod() runtime.Object     { return &example.Pod{} }
func newPodList() runtime.Object { return &example.PodList{} }

func keyOf(pod runtime.Object) (string, error) { return storage.NamespaceKeyFunc(podPrefix, pod) }

func splitKey(key string) (name, namespace string, err error) {
	folder, name := path.Split(key)
	return name, path.Base(folder), nil
}

// splitStore watches through another store, and so through another member.
type splitStore struct {
	storage.Interface
	watched storage.Interface
}

func (s splitStore) Watch(ctx context.Context, key string, options storage.ListOptions) (watch.Interface, error) {
	return s.watched.Watch(ctx, key, options)
}

func (s splitStore) RequestWatchProgress(ctx context.Context) error {
	return s.watched.RequestWatchProgress(ctx)
}

// noFallback fails the reads that Kubernetes would pass to the store when the cache is not ready,
// or is seconds behind. Their times would not be those of the cache.
type noFallback struct{ storage.Interface }

func (noFallback) Get(context.Context, string, storage.GetOptions, runtime.Object) error {
	return errNotCached
}

func (noFallback) GetList(context.Context, string, storage.ListOptions, runtime.Object) error {
	return errNotCached
}
