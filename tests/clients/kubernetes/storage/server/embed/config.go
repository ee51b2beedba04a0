// Package embed has the part of etcd's package of that name that Kubernetes' storage tests use. It
// runs the binary in STELE_BINARY as a child process, so the tests themselves stay unchanged.
//
// This file translates a test's options to flags.
package embed

import (
	"fmt"
	"net/url"
	"reflect"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
)

// Config has only the options that are translated. A test that sets another one does not compile.
type Config struct {
	Name                        string
	Dir                         string
	InitialCluster              string
	ListenClientUrls            []url.URL
	AdvertiseClientUrls         []url.URL
	ListenPeerUrls              []url.URL
	AdvertisePeerUrls           []url.URL
	ClientTLSInfo               transport.TLSInfo
	UnsafeNoFsync               bool
	QuotaBackendBytes           int64
	WatchProgressNotifyInterval time.Duration
	// Gets the server's output, which has only errors.
	ZapLoggerBuilder *zap.Logger
}

func NewConfig() *Config {
	return &Config{Name: "default", ZapLoggerBuilder: zap.NewNop()}
}

func NewZapLoggerBuilder(logger *zap.Logger) *zap.Logger { return logger }

func (c *Config) InitialClusterFromName(name string) string {
	var members []string
	for _, address := range urlStrings(c.AdvertisePeerUrls) {
		members = append(members, name+"="+address)
	}
	return strings.Join(members, ",")
}

func (c *Config) flags() ([]string, error) {
	flags := []string{
		"--name=" + c.Name,
		"--data-dir=" + c.Dir,
		"--initial-cluster=" + c.InitialCluster,
		urlFlag("--listen-client-urls", c.ListenClientUrls),
		urlFlag("--advertise-client-urls", c.AdvertiseClientUrls),
		urlFlag("--listen-peer-urls", c.ListenPeerUrls),
		urlFlag("--initial-advertise-peer-urls", c.AdvertisePeerUrls),
		fmt.Sprint("--unsafe-no-fsync=", c.UnsafeNoFsync),
		"--log-level=error",
	}
	if c.QuotaBackendBytes != 0 {
		flags = append(flags, fmt.Sprint("--quota-backend-bytes=", c.QuotaBackendBytes))
	}
	if c.WatchProgressNotifyInterval != 0 {
		flags = append(flags, fmt.Sprint("--watch-progress-notify-interval=", c.WatchProgressNotifyInterval))
	}

	// TLSInfo is etcd's own type, so the compiler cannot refuse its other fields.
	given := c.ClientTLSInfo
	translated := transport.TLSInfo{CertFile: given.CertFile, KeyFile: given.KeyFile, TrustedCAFile: given.TrustedCAFile}
	if !reflect.DeepEqual(given, translated) {
		return nil, fmt.Errorf("ClientTLSInfo has a field that is not translated to a flag; add it to config.go: %#v", given)
	}
	if !reflect.ValueOf(given).IsZero() {
		flags = append(flags, "--cert-file="+given.CertFile, "--key-file="+given.KeyFile, "--trusted-ca-file="+given.TrustedCAFile)
	}
	return flags, nil
}

func urlFlag(name string, urls []url.URL) string {
	return name + "=" + strings.Join(urlStrings(urls), ",")
}

func urlStrings(urls []url.URL) []string {
	var all []string
	for _, u := range urls {
		all = append(all, u.String())
	}
	return all
}
