// Starts real kube-apiservers on a cluster, and calls them as an administrator.

package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"stele.dev/benches/launcher"
)

const (
	// Enough for a busy machine.
	apiServerPatience = 3 * time.Minute
	// Frequent calls would take CPU time from a server that is starting.
	apiServerPollInterval = 250 * time.Millisecond
)

type apiServer struct {
	name, url, token string
	client           *http.Client
}

// startAPIServer returns when the server is ready and has the namespace "default".
func (c *cluster) startAPIServer(ctx context.Context, number int, endpoints []string) (*apiServer, error) {
	binary, err := exec.LookPath(cmp.Or(os.Getenv("STELE_KUBE_APISERVER"), "kube-apiserver"))
	if err != nil {
		return nil, fmt.Errorf("set STELE_KUBE_APISERVER to the binary of kube-apiserver: %w", err)
	}
	name := fmt.Sprint("apiserver-", number)
	dir := filepath.Join(c.Dir, name)
	if err := os.Mkdir(dir, 0o700); err != nil {
		return nil, err
	}
	key, err := newKey()
	if err != nil {
		return nil, err
	}
	files, err := launcher.WriteCertificates(dir, key)
	if err != nil {
		return nil, err
	}
	token := rand.Text()
	tokenFile := filepath.Join(dir, "tokens.csv")
	if err := os.WriteFile(tokenFile, []byte(token+",admin,admin,system:masters\n"), 0o600); err != nil {
		return nil, err
	}

	// The benchmark has its own network namespace, so Kubernetes' usual port and the next ones are free.
	port := 6443 + number
	command := exec.Command(binary,
		"--etcd-servers="+strings.Join(endpoints, ","),
		"--bind-address=127.0.0.1",
		"--advertise-address=127.0.0.1",
		fmt.Sprint("--secure-port=", port),
		// The reconciler refuses a loopback address.
		"--endpoint-reconciler-type=none",
		"--tls-cert-file="+files.CertFile,
		"--tls-private-key-file="+files.KeyFile,
		"--token-auth-file="+tokenFile,
		"--service-cluster-ip-range=10.0.0.0/24",
		"--service-account-issuer=https://localhost",
		"--service-account-key-file="+files.CertFile,
		"--service-account-signing-key-file="+files.KeyFile,
	)
	if err := c.Launch(name, command); err != nil {
		return nil, err
	}

	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: files.Client.RootCAs}, ForceAttemptHTTP2: true}
	server := &apiServer{name, fmt.Sprint("https://127.0.0.1:", port), token, &http.Client{Transport: transport}}
	return server, server.awaitReady(ctx)
}

func (s *apiServer) awaitReady(ctx context.Context) error {
	for _, path := range []string{"/readyz", namespacePath} {
		err := launcher.Retry(ctx, apiServerPatience, func(ctx context.Context) error {
			launcher.Sleep(ctx, apiServerPollInterval)
			_, _, err := s.call(ctx, http.MethodGet, path, "")
			return err
		})
		if err != nil {
			return fmt.Errorf("%s has not become ready: %w", s.name, err)
		}
	}
	return nil
}

// call also returns an error if the status is not a success.
func (s *apiServer) call(ctx context.Context, method, path, content string) (status int, body []byte, err error) {
	request, err := http.NewRequestWithContext(ctx, method, s.url+path, strings.NewReader(content))
	if err != nil {
		return 0, nil, err
	}
	request.Header.Set("Authorization", "Bearer "+s.token)
	request.Header.Set("Content-Type", "application/json")

	response, err := s.client.Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	body, err = io.ReadAll(response.Body)
	if err != nil {
		return 0, nil, err
	}

	if response.StatusCode >= http.StatusMultipleChoices {
		err = fmt.Errorf("%s, %s %s: %s: %q", s.name, method, path, response.Status, body)
	}
	return response.StatusCode, body, err
}
