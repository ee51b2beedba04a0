// Tests the chart in docker/helm without Kubernetes. Every rendered object must match its schema,
// and the pods must form a cluster. The pods run as local processes, with loopback addresses
// instead of host names and directories instead of volumes.
//
//	STELE_SERVER=target/release/stele STELE_REPOSITORY=. go run .    with helm and etcdctl in the path
package main

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	"sigs.k8s.io/yaml"
)

// A timeout that is long enough for a busy machine.
const patience = 2 * time.Minute

// Common overrides of the default values.
var variants = [][]string{
	{},
	{"replicaCount=3"},
	{"replicaCount=3", "initialClusterState=auto", "startupProbe.enabled=true"},
	{"auth.rbac.create=false", "persistence.enabled=false", "podAntiAffinityPreset=hard"},
	{"auth.rbac.existingSecret=mine", "auth.rbac.existingSecretPasswordKey=password", "auth.token.type=simple"},
	{"auth.client.secureTransport=true", "auth.client.existingSecret=certs", "auth.client.enableAuthentication=true",
		"auth.peer.secureTransport=true", "auth.peer.useAutoTLS=true"},
	{"archive.url=s3://backup/etcd", "archive.credentialsSecret=aws", "archive.keySecret=archive"},
	{"archive.url=s3://backup/etcd", "archive.restore=true", "initialClusterState=auto"},
	{"startFromSnapshot.enabled=true", "startFromSnapshot.existingClaim=old", "startFromSnapshot.snapshotFilename=db"},
	{"metrics.enabled=true", "metrics.podMonitor.enabled=true", "commonLabels.team=a", "podAnnotations.b=c",
		"extraEnvVars[0].name=ETCD_CFG_MAX_TXN_OPS", "extraEnvVars[0].value=\"200\"", "image.digest=sha256:0",
		"service.type=NodePort", "service.nodePorts.client=30000", "resources.limits.memory=1Gi",
		"persistence.storageClass=-", "image.pullSecrets[0]=key", "pdb.maxUnavailable=1", "tolerations[0].operator=Exists"},
}

// Values that the chart must refuse, each with a part of its error.
var refusals = map[string]string{
	"replicaCounts=3":         "replicaCounts",
	"initialClusterState=new": "initialClusterState",
	"initialClusterState=auto,podManagementPolicy=OrderedReady": "needs podManagementPolicy=Parallel",
	"initialClusterState=auto,startFromSnapshot.enabled=true":   "cannot start from a snapshot",

	"archive.restore=no":                            "boolean",
	"archive.restore=true,initialClusterState=auto": "needs archive.url",
	"archive.restore=true,archive.url=/a":           "needs initialClusterState=auto",

	"archive.restore=true,archive.url=/a,startFromSnapshot.enabled=true,startFromSnapshot.snapshotFilename=db": "choose one",
}

func main() {
	defer func() {
		switch reason := recover().(type) {
		case nil:
		case failure:
			fmt.Fprintln(os.Stderr, "chart:", reason)
			os.Exit(1)
		default:
			panic(reason)
		}
	}()
	run()
}

func run() {
	repository, server := os.Getenv("STELE_REPOSITORY"), os.Getenv("STELE_SERVER")
	chart := filepath.Join(repository, "docker", "helm", "etcd")
	for _, values := range variants {
		must(command("helm", append([]string{"lint", "--strict", chart}, settings(values)...)...))
		for _, moment := range []string{"--no-hooks", "--is-upgrade"} {
			render(chart, values, moment)
		}
	}
	for values, text := range refusals {
		output, err := exec.Command("helm", "template", "db", chart, "--set", values).CombinedOutput()
		check(err != nil && strings.Contains(string(output), text), fmt.Sprintf("%s: %s", values, output))
	}
	fmt.Println("chart: rendered", len(variants), "sets of values")
	for _, state := range []string{"", "auto"} {
		fmt.Printf("chart: initialClusterState=%q\n", state)
		runCluster(chart, repository, server, state)
	}
	restoreCluster(chart, repository, server)
}

// Installs the chart, loses a volume, and scales up and down.
func runCluster(chart, repository, server, state string) {
	scratch := must(os.MkdirTemp("", "chart"))
	defer os.RemoveAll(scratch)
	pods := newPods(scratch, repository, server)
	defer pods.end()
	clientPort, peerPort := freePort(), freePort()
	values := func(replicas int) []string {
		return []string{fmt.Sprintf("replicaCount=%d", replicas), "auth.rbac.rootPassword=secret",
			"initialClusterState=" + state, "startupProbe.enabled=true",
			fmt.Sprintf("containerPorts.client=%d", clientPort), fmt.Sprintf("containerPorts.peer=%d", peerPort)}
	}
	pods.endpoint = func(number int) string { return fmt.Sprintf("%s:%d", address(number), clientPort) }

	installed := render(chart, values(3), "--no-hooks")
	expectProbes(installed, false)
	pods.launch(installed, 0)
	expectProbes(installed, true)
	fmt.Println("chart: a pod that waits for its peers is not killed")
	pods.start(installed, 0, 1, 2)
	pods.expect(0, "OK\n", "put", "greeting", "hello")
	for number := range 3 {
		pods.expect(number, "hello\n", "get", "--print-value-only", "greeting")
	}
	_, err := command("etcdctl", "--endpoints", pods.endpoint(0), "get", "greeting")
	check(err != nil, "a client without a password was served")
	fmt.Println("chart: three pods are a cluster with a user root")

	// Simulate the loss of a pod's volume.
	pods.stop(1)
	must(0, os.RemoveAll(pods.volume(1)))
	pods.start(installed, 1)
	pods.expect(1, "hello\n", "get", "--print-value-only", "greeting")
	fmt.Println("chart: a pod that lost its data is a member again")

	// Scale up, then down.
	grown := render(chart, values(5), "--is-upgrade")
	pods.start(grown, 4)
	pods.start(grown, 3)
	for number := range 5 {
		pods.expect(number, "hello\n", "get", "--print-value-only", "greeting")
	}
	shrunk := render(chart, values(3), "--is-upgrade")
	pods.run(shrunk.job.Spec.Template.Spec.Containers[0], "db-etcd-leave-x", 9)
	pods.stop(3)
	pods.stop(4)
	members := pods.ask(0, "member", "list")
	check(strings.Count(members, "started") == 3 && strings.Count(members, "\n") == 3, "members after leaving: "+members)
	pods.expect(0, "OK\n", "put", "greeting", "bye")
	fmt.Println("chart: grown to five members and back to three")

	pods.start(render(chart, values(4), "--is-upgrade"), 3)
	pods.expect(3, "bye\n", "get", "--print-value-only", "greeting")
	fmt.Println("chart: a pod with the volume of a removed member is a member again")

	// This is etcdctl's output when the script `members` replaces a member.
	log := must(os.ReadFile(filepath.Join(scratch, installed.pod(1)+".log")))
	isByScript := regexp.MustCompile(`(?m)^Member +\w+ removed from cluster`).Match(log)
	check(isByScript == (state == ""), fmt.Sprint("the script replaced the member: ", isByScript))
}

// Installs the chart with archive.restore, and loses all volumes.
func restoreCluster(chart, repository, server string) {
	scratch := must(os.MkdirTemp("", "chart"))
	defer os.RemoveAll(scratch)
	pods := newPods(scratch, repository, server)
	defer pods.end()
	clientPort, archive := freePort(), must(os.MkdirTemp(scratch, "archive"))
	pods.endpoint = func(number int) string { return fmt.Sprintf("%s:%d", address(number), clientPort) }
	installed := render(chart, []string{"replicaCount=3", "auth.rbac.rootPassword=secret",
		"initialClusterState=auto", "startupProbe.enabled=true", "archive.restore=true", "archive.url=" + archive,
		fmt.Sprintf("containerPorts.client=%d", clientPort), fmt.Sprintf("containerPorts.peer=%d", freePort())}, "--no-hooks")
	pods.start(installed, 0, 1, 2)
	pods.expect(0, "OK\n", "put", "greeting", "hello")
	for number := range 3 {
		pods.stop(number)
		must(0, os.RemoveAll(pods.volume(number)))
	}
	pods.launch(installed, 0)
	expectProbes(installed, true)
	pods.start(installed, 0, 1, 2)
	for number := range 3 {
		pods.expect(number, "hello\n", "get", "--print-value-only", "greeting")
	}
	fmt.Println("chart: three pods that lost their data come back from the archive")
}

func settings(values []string) []string {
	var arguments []string
	for _, value := range values {
		arguments = append(arguments, "--set", value)
	}
	return arguments
}

// The rendered objects that are needed to start the processes.
type objects struct {
	set     appsv1.StatefulSet
	job     batchv1.Job
	secrets map[string]map[string][]byte
}

func (o objects) pod(number int) string { return fmt.Sprintf("%s-%d", o.set.Name, number) }

var kind = regexp.MustCompile(`(?m)^kind: (\w+)$`)

// Renders the chart and parses each object strictly, rejecting unknown fields.
func render(chart string, values []string, moment string) objects {
	arguments := append([]string{"template", "db", chart, moment}, settings(values)...)
	found := objects{secrets: map[string]map[string][]byte{}}
	for _, text := range strings.Split(must(command("helm", arguments...)), "\n---\n") {
		match := kind.FindStringSubmatch(text)
		if match == nil {
			continue
		}
		var secret corev1.Secret
		known := map[string]any{
			"StatefulSet": &found.set, "Job": &found.job, "Secret": &secret, "Service": &corev1.Service{},
			"ServiceAccount": &corev1.ServiceAccount{}, "PodDisruptionBudget": &policyv1.PodDisruptionBudget{},
			// This kind belongs to the Prometheus operator, so we have no schema for it.
			"PodMonitor": &map[string]any{},
		}
		target, isKnown := known[match[1]]
		check(isKnown, "the chart makes a "+match[1])
		if err := yaml.UnmarshalStrict([]byte(text), target); err != nil {
			fail(fmt.Sprintf("%v\n%s\nwith %v", err, text, values))
		}
		if match[1] == "Secret" {
			found.secrets[secret.Name] = secret.Data
		}
	}
	return found
}

type pods struct {
	scratch, path string
	running       map[int]*exec.Cmd
	endpoint      func(number int) string
}

// Creates a directory with the image's programs, under the names they have in the image.
func newPods(scratch, repository, server string) *pods {
	programs := filepath.Join(scratch, "bin")
	must(0, os.Mkdir(programs, 0o755))
	for _, script := range []string{"entry", "start-member", "members", "etcdctl-login", "healthcheck"} {
		must(0, os.Symlink(filepath.Join(repository, "docker", script), filepath.Join(programs, script)))
	}
	must(0, os.Symlink(must(filepath.Abs(server)), filepath.Join(programs, "etcd")))
	return &pods{scratch: scratch, path: programs + ":" + os.Getenv("PATH"), running: map[int]*exec.Cmd{}}
}

func address(number int) string { return fmt.Sprintf("127.0.7.%d", 10+number) }

func (p *pods) volume(number int) string {
	return filepath.Join(p.scratch, fmt.Sprintf("data-%d", number))
}

// Starts a pod's process, unless it is running.
func (p *pods) launch(from objects, number int) {
	if process := p.running[number]; process != nil {
		if !hasEnded(process) {
			return
		}
		process.Wait()
	}
	container := from.set.Spec.Template.Spec.Containers[0]
	for _, mount := range container.VolumeMounts {
		for _, volume := range from.set.Spec.Template.Spec.Volumes {
			if volume.Name == mount.Name && volume.Secret != nil {
				p.writeSecret(mount.MountPath, from.secrets[volume.Secret.SecretName])
			}
		}
	}
	process := p.process(container, from.pod(number), number, "entry")
	must(0, process.Start())
	p.running[number] = process
}

// Starts the pods together and waits until they are healthy. Like Kubernetes, it restarts any pod
// that exits.
func (p *pods) start(from objects, numbers ...int) {
	deadline := time.Now().Add(patience)
	for waiting := numbers; len(waiting) > 0; {
		for _, number := range numbers {
			p.launch(from, number)
		}
		if _, err := p.tryAsk(waiting[0], "endpoint", "health"); err == nil {
			waiting = waiting[1:]
			continue
		}
		check(time.Now().Before(deadline), from.pod(waiting[0])+" does not become healthy\n"+p.logs())
		time.Sleep(200 * time.Millisecond)
	}
}

// Waits until both probes that can kill a pod pass, or until both fail. They look only at the port's
// number, so at most one pod may be running.
func expectProbes(from objects, shouldPass bool) {
	container := from.set.Spec.Template.Spec.Containers[0]
	deadline := time.Now().Add(patience)
	for _, probe := range []*corev1.Probe{container.StartupProbe, container.LivenessProbe} {
		for {
			_, err := command(probe.Exec.Command[0], probe.Exec.Command[1:]...)
			if (err == nil) == shouldPass {
				break
			}
			check(time.Now().Before(deadline), fmt.Sprintf("the probe %v returns %v", probe.Exec.Command, err))
			time.Sleep(200 * time.Millisecond)
		}
	}
}

// Whether the process is gone or a zombie.
func hasEnded(process *exec.Cmd) bool {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", process.Process.Pid))
	return err != nil || bytes.Contains(stat, []byte(") Z "))
}

func (p *pods) writeSecret(path string, files map[string][]byte) {
	directory := filepath.Join(p.scratch, path)
	must(0, os.MkdirAll(directory, 0o755))
	for name, content := range files {
		// Replace the file atomically, because another pod may be reading it.
		file := filepath.Join(directory, name)
		must(0, os.WriteFile(file+".new", content, 0o600))
		must(0, os.Rename(file+".new", file))
	}
}

// Builds a command with the container's environment. Host names are replaced by addresses, and
// volumes by directories.
func (p *pods) process(container corev1.Container, name string, number int, program string, arguments ...string) *exec.Cmd {
	process := exec.Command(filepath.Join(p.scratch, "bin", program), arguments...)
	process.Env = []string{"PATH=" + p.path, "MY_POD_NAME=" + name, "STELE_BITNAMI_VARIABLES=yes",
		"TMPDIR=" + must(os.MkdirTemp(p.scratch, "tmp"))}
	host := regexp.MustCompile(`[a-z0-9-]+-(\d+)\.[a-z0-9-]+-headless\.[a-z0-9.-]+\.cluster\.local`)
	for _, variable := range container.Env {
		if variable.Name == "MY_POD_NAME" {
			continue
		}
		value := strings.ReplaceAll(variable.Value, "$(MY_POD_NAME)", name)
		value = host.ReplaceAllStringFunc(value, func(found string) string {
			var number int
			must(fmt.Sscanf(host.FindStringSubmatch(found)[1], "%d", &number))
			return address(number)
		})
		value = strings.ReplaceAll(value, "0.0.0.0", address(number))
		value = strings.ReplaceAll(value, "/bitnami/etcd", p.volume(number))
		value = strings.ReplaceAll(value, "/opt/etcd", filepath.Join(p.scratch, "/opt/etcd"))
		if variable.ValueFrom != nil {
			value = "secret"
		}
		process.Env = append(process.Env, variable.Name+"="+value)
	}
	log := must(os.OpenFile(filepath.Join(p.scratch, name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600))
	process.Stdout, process.Stderr = log, log
	return process
}

// Runs a job's container to its end.
func (p *pods) run(container corev1.Container, name string, number int) {
	process := p.process(container, name, number, container.Command[0], container.Command[1:]...)
	if err := process.Run(); err != nil {
		fail(fmt.Sprintf("%v: %v\n%s", container.Command, err, p.logs()))
	}
}

func (p *pods) stop(number int) {
	process := p.running[number]
	delete(p.running, number)
	process.Process.Signal(syscall.SIGTERM)
	process.Wait()
}

func (p *pods) end() {
	for _, process := range p.running {
		process.Process.Kill()
		process.Wait()
	}
}

func (p *pods) tryAsk(number int, arguments ...string) (string, error) {
	return command("etcdctl", append([]string{"--user", "root:secret", "--endpoints", p.endpoint(number)}, arguments...)...)
}

func (p *pods) ask(number int, arguments ...string) string {
	answer, err := p.tryAsk(number, arguments...)
	if err != nil {
		fail(fmt.Sprintf("%v\n%s", err, p.logs()))
	}
	return answer
}

func (p *pods) expect(number int, expected string, arguments ...string) {
	answer := p.ask(number, arguments...)
	check(answer == expected, fmt.Sprintf("%v: %q, expected %q", arguments, answer, expected))
}

func (p *pods) logs() string {
	var all strings.Builder
	for _, path := range must(filepath.Glob(filepath.Join(p.scratch, "*.log"))) {
		text := must(os.ReadFile(path))
		fmt.Fprintf(&all, "== %s\n%s\n", filepath.Base(path), text[max(0, len(text)-3000):])
	}
	return all.String()
}

func command(name string, arguments ...string) (string, error) {
	process := exec.Command(name, arguments...)
	var output, complaint bytes.Buffer
	process.Stdout, process.Stderr = &output, &complaint
	if err := process.Run(); err != nil {
		return "", fmt.Errorf("%s %s: %w\n%s%s", name, strings.Join(arguments, " "), err, complaint.String(), output.String())
	}
	return output.String(), nil
}

// Returns a port that is currently free on the pods' addresses.
func freePort() int {
	listener := must(net.Listen("tcp", address(0)+":0"))
	defer listener.Close()
	return listener.Addr().(*net.TCPAddr).Port
}

// A failure's text, which is reported after the processes have been stopped.
type failure string

func fail(text string) { panic(failure(text)) }

func check(isTrue bool, text string) {
	if !isTrue {
		fail(text)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		fail(err.Error())
	}
	return value
}
