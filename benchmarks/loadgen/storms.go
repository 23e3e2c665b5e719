// Operations for benchmarks/incidents/storms.py: logins, and clients that connect for a single call.

package main

import (
	"context"
	"crypto/tls"
	"flag"
	"net"
	"net/http"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

var (
	httpsURL = flag.String("https", "", "for -op visit: the URL at which the server answers HTTP requests")
	login    = flag.String("login", "", "for -op login: name:password")
	patience = flag.Duration("patience", callTimeout, "for -op login, dial and visit: timeout of each attempt")
	retryFor = flag.Duration("retry", 0, "for -op login, dial and visit: repeat a failed attempt at once, for so long")
)

// stormOperation returns the operation that -op names, or nil if it is none of this file.
func stormOperation(s settings) operation {
	switch s.operation {
	case "login":
		name, password, _ := strings.Cut(*login, ":")
		request := &pb.AuthenticateRequest{Name: name, Password: password}
		return withRetries(func(ctx context.Context, c *clientv3.Client, _ int) error {
			return errorOf(pb.NewAuthClient(c.ActiveConnection()).Authenticate(ctx, request))
		})
	case "dial":
		return withRetries(func(ctx context.Context, _ *clientv3.Client, n int) error {
			// A bare connection, because the client's constructor has a timeout of its own.
			secure := grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{InsecureSkipVerify: true}))
			connection, err := grpc.NewClient("passthrough:///"+strings.TrimPrefix(s.endpoint, "https://"), secure)
			stopOn(err)
			defer connection.Close()
			request := &pb.RangeRequest{Key: []byte(s.key(n)), Serializable: true}
			return errorOf(pb.NewKVClient(connection).Range(ctx, request, grpc.WaitForReady(true)))
		})
	case "visit":
		return withRetries(visit(s))
	}
	return nil
}

func withRetries(attempt operation) operation {
	return func(_ context.Context, c *clientv3.Client, n int) error {
		for began := time.Now(); ; {
			ctx, cancel := context.WithTimeout(context.Background(), *patience)
			err := attempt(ctx, c, n)
			cancel()
			if err == nil || time.Since(began) >= *retryFor {
				return err
			}
		}
	}
}

// onNewClient returns an operation that makes its call on a connection of its own.
func onNewClient(s settings, call operation) operation {
	s.connections = 1
	return func(ctx context.Context, _ *clientv3.Client, n int) error {
		client := connect(s)[0]
		defer client.Close()
		return call(ctx, client, n)
	}
}

// visit returns what scripts and probes do, in turn: a put, a watch, a health check, and an unfinished handshake.
func visit(s settings) operation {
	value := strings.Repeat("v", s.valueBytes)
	probe := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
	kinds := []operation{
		onNewClient(s, func(ctx context.Context, c *clientv3.Client, n int) error {
			return errorOf(c.Put(ctx, s.key(n), value))
		}),
		onNewClient(s, func(ctx context.Context, c *clientv3.Client, n int) error {
			if created := <-c.Watch(ctx, s.key(n), clientv3.WithCreatedNotify()); !created.Created {
				return context.DeadlineExceeded
			}
			return errorOf(c.Get(ctx, s.key(n)))
		}),
		func(ctx context.Context, _ *clientv3.Client, _ int) error {
			response, err := (&http.Client{Transport: probe, Timeout: *patience}).Get(*httpsURL + "/health")
			if err != nil {
				return err
			}
			return response.Body.Close()
		},
		func(context.Context, *clientv3.Client, int) error {
			connection, err := net.DialTimeout("tcp", strings.TrimPrefix(s.endpoint, "https://"), *patience)
			if err != nil {
				return err
			}
			defer connection.Close()
			return errorOf(connection.Write([]byte{22, 3, 1}))
		},
	}
	return func(ctx context.Context, c *clientv3.Client, n int) error { return kinds[n%len(kinds)](ctx, c, n) }
}
