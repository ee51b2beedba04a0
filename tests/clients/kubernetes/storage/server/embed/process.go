// Starts and stops the server's process. It ends with the test binary at the latest.

package embed

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapio"
)

const (
	startTimeout = time.Minute
	// After this time, a server that ignores SIGTERM is killed, and its test fails.
	stopTimeout  = 30 * time.Second
	pollInterval = 10 * time.Millisecond
)

type Etcd struct{ Server *Server }

type Server struct {
	clientURLs []string
	terminate  context.CancelFunc
	// Closed when the process has exited.
	exited chan struct{}
	// Has at most one error, and is closed before exited.
	failures chan error
}

// StartEtcd returns when the server is ready.
func StartEtcd(config *Config) (*Etcd, error) {
	binary := os.Getenv("STELE_BINARY")
	if binary == "" {
		return nil, errors.New("set STELE_BINARY to the binary of stele or etcd")
	}
	flags, err := config.flags()
	if err != nil {
		return nil, err
	}
	if err := checkFree(slices.Concat(config.ListenClientUrls, config.ListenPeerUrls)); err != nil {
		return nil, err
	}
	server, err := spawn(binary, flags, config.ZapLoggerBuilder)
	if err != nil {
		return nil, err
	}
	server.clientURLs = urlStrings(config.AdvertiseClientUrls)
	if err := server.awaitReady(config); err != nil {
		server.Stop()
		return nil, errors.Join(err, <-server.failures)
	}
	return &Etcd{server}, nil
}

func (e *Etcd) Close()            { e.Server.Stop() }
func (e *Etcd) Err() <-chan error { return e.Server.failures }

func (s *Server) Cluster() *Server     { return s }
func (s *Server) ClientURLs() []string { return s.clientURLs }

// ReadyNotify returns a closed channel, because StartEtcd has already waited.
func (s *Server) ReadyNotify() <-chan struct{} {
	ready := make(chan struct{})
	close(ready)
	return ready
}

func (s *Server) Stop() {
	s.terminate()
	<-s.exited
}

// checkFree returns EADDRINUSE for a port that is taken. The tests then choose other ports.
func checkFree(urls []url.URL) error {
	for _, u := range urls {
		listener, err := net.Listen("tcp", u.Host)
		if err != nil {
			return err
		}
		if err := listener.Close(); err != nil {
			return err
		}
	}
	return nil
}

func spawn(binary string, flags []string, logger *zap.Logger) (*Server, error) {
	ctx, terminate := context.WithCancel(context.Background())
	output := &zapio.Writer{Log: logger, Level: zap.ErrorLevel}
	command := exec.CommandContext(ctx, binary, flags...)
	command.Stdout = output
	command.Stderr = output
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	command.Cancel = func() error { return command.Process.Signal(syscall.SIGTERM) }
	command.WaitDelay = stopTimeout
	if err := command.Start(); err != nil {
		terminate()
		return nil, err
	}

	server := &Server{terminate: terminate, exited: make(chan struct{}), failures: make(chan error, 1)}
	go func() {
		defer close(server.exited)
		defer close(server.failures)
		err := command.Wait()
		if ctx.Err() == nil || !isOrderlyExit(command.ProcessState) {
			server.failures <- errors.Join(fmt.Errorf("the server has exited with %v", command.ProcessState), err)
		}
	}()
	return server, nil
}

// isOrderlyExit allows for etcd, which raises SIGTERM again after its shutdown.
func isOrderlyExit(state *os.ProcessState) bool {
	return state.Success() || state.Sys().(syscall.WaitStatus).Signal() == syscall.SIGTERM
}

func (s *Server) awaitReady(config *Config) error {
	tlsConfig, err := config.ClientTLSInfo.ClientConfig()
	if err != nil {
		return err
	}
	transport := &http.Transport{TLSClientConfig: tlsConfig, DisableKeepAlives: true}
	client := &http.Client{Transport: transport, Timeout: startTimeout}
	deadline := time.After(startTimeout)
	for {
		err := checkHealth(client, s.clientURLs[0])
		if err == nil {
			return nil
		}
		select {
		case <-s.exited:
			return fmt.Errorf("the server did not start: %w", err)
		case <-deadline:
			return fmt.Errorf("the server is not ready after %v: %w", startTimeout, err)
		case <-time.After(pollInterval):
		}
	}
}

func checkHealth(client *http.Client, address string) error {
	response, err := client.Get(address + "/health")
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("/health returns %s", response.Status)
	}
	return nil
}
