// Runs controller-runtime's envtest with stele in etcd's place. It creates and updates an object
// through a real kube-apiserver, and checks a conflict and the events of a watch.
package main

import (
	"context"
	"fmt"
	"log"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
)

func main() {
	environment := &envtest.Environment{ControlPlaneStartTimeout: 2 * time.Minute}
	config, err := environment.Start()
	if err != nil {
		log.Fatal("starting envtest: ", err)
	}
	api, err := client.NewWithWatch(config, client.Options{})
	if err == nil {
		err = updateTwice(api)
	}
	if stopError := environment.Stop(); err == nil {
		err = stopError
	}
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("envtest: create, update, conflict and watch work")
}

// updateTwice updates one version of an object twice. Only the first update may succeed.
func updateTwice(api client.WithWatch) error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	namespace := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "test"}}
	if err := api.Create(ctx, namespace); err != nil {
		return err
	}
	events, err := api.Watch(ctx, &corev1.ConfigMapList{}, client.InNamespace("test"))
	if err != nil {
		return err
	}
	defer events.Stop()

	first := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "test", Name: "a"}}
	if err := api.Create(ctx, first); err != nil {
		return err
	}
	second := first.DeepCopy()
	first.Data = map[string]string{"writer": "first"}
	second.Data = map[string]string{"writer": "second"}
	if err := api.Update(ctx, first); err != nil {
		return err
	}
	if err := api.Update(ctx, second); !apierrors.IsConflict(err) {
		return fmt.Errorf("the second update got %v, not a conflict", err)
	}
	for _, expected := range []watch.EventType{watch.Added, watch.Modified} {
		if event := <-events.ResultChan(); event.Type != expected {
			return fmt.Errorf("the watch got %v, not %s", event, expected)
		}
	}
	return nil
}
