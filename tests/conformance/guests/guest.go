// The Go package in an application that has its own go-redis client, over TLS with another CA.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
	"redlock-proxy.invalid/redlock"
)

func main() {
	ctx := context.Background()
	cache := connect(os.Getenv("SERVER"))
	must(cache.Set(ctx, "go", "before", 0).Err())

	own, err := redlock.New(os.Getenv("PROXY") + "/?ca_file=" + os.Getenv("PROXY_CA"))
	must(err)
	for _, locks := range []*redlock.Client{own, redlock.NewWithOptions(cache.Options())} {
		lock := redlock.Lock{Keys: []string{"go"}, Wait: 20 * time.Second}
		must(locks.Hold(ctx, lock, func(term *redlock.Term) error { return cache.Get(term, "go").Err() }))
		must(locks.Close())
	}

	// The application's client is still open, and its new connections do not trust the package's CA.
	must(cache.Get(ctx, "go").Err())
	var refusal *tls.CertificateVerificationError
	if err := connect(os.Getenv("PROXY")).Ping(ctx).Err(); !errors.As(err, &refusal) {
		log.Fatalf("got %v", err)
	}
}

func connect(url string) *redis.Client {
	options, err := redis.ParseURL(url)
	must(err)
	certificate, err := os.ReadFile(os.Getenv("SERVER_CA"))
	must(err)
	options.TLSConfig.RootCAs = x509.NewCertPool()
	options.TLSConfig.RootCAs.AppendCertsFromPEM(certificate)
	return redis.NewClient(options)
}

func must(err error) {
	if err != nil {
		log.Panic(err)
	}
}
