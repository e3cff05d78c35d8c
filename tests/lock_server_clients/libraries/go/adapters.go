// The Go libraries. `programs.py` describes the protocol.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"math"
	"net"
	"os"
	"runtime/debug"
	"strings"
	"time"

	"github.com/bsm/redislock"
	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
	"github.com/redis/rueidis/rueidislock"
)

var (
	ctx        = context.Background()
	errRefused = errors.New("refused")
)

// An adapter has a function for each request.
type adapter map[string]func() error

// The addresses, and the kind of client for them.
type servers struct {
	addresses []string
	client    string
}

func connect(to servers) redis.UniversalClient {
	switch to.client {
	case "cluster":
		// By default it may keep a dead master for 60 s.
		return redis.NewClusterClient(&redis.ClusterOptions{Addrs: to.addresses, ClusterStateReloadInterval: time.Second})
	case "sentinel":
		return redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "clients", SentinelAddrs: to.addresses})
	default:
		return redis.NewClient(&redis.Options{Addr: to.addresses[0]})
	}
}

func refusedIf(refused bool, err error) error {
	if refused {
		return errRefused
	}
	return err
}

func openRedsync(name string, ttl time.Duration, to servers) (adapter, error) {
	pool := goredis.NewPool(connect(to))
	// The default timeout of a call, 5% of the TTL, is too short for a busy machine.
	mutex := redsync.New(pool).NewMutex(name,
		redsync.WithExpiry(ttl), redsync.WithTries(math.MaxInt), redsync.WithTimeoutFactor(0.2))
	confirmed := func(ok bool, err error) error { return refusedIf(!ok && err == nil, err) }
	return adapter{
		"try": func() error {
			var taken *redsync.ErrTaken
			err := mutex.TryLock()
			return refusedIf(errors.As(err, &taken), err)
		},
		"wait":    mutex.Lock,
		"renew":   func() error { return confirmed(mutex.Extend()) },
		"release": func() error { return confirmed(mutex.Unlock()) },
	}, nil
}

func openRedislock(name string, ttl time.Duration, to servers) (adapter, error) {
	client := redislock.New(connect(to))
	var lock *redislock.Lock
	obtain := func(retry redislock.RetryStrategy) (err error) {
		// Without a deadline, it waits for one TTL.
		ctx, cancel := context.WithTimeout(ctx, time.Hour)
		defer cancel()
		lock, err = client.Obtain(ctx, name, ttl, &redislock.Options{RetryStrategy: retry})
		return refusedIf(errors.Is(err, redislock.ErrNotObtained), err)
	}
	return adapter{
		"try":     func() error { return obtain(redislock.NoRetry()) },
		"wait":    func() error { return obtain(redislock.LinearBackoff(100 * time.Millisecond)) },
		"renew":   func() error { return lock.Refresh(ctx, ttl, nil) },
		"release": func() error { return lock.Release(ctx) },
	}, nil
}

func openRueidislock(name string, ttl time.Duration, to servers) (adapter, error) {
	locker, err := rueidislock.NewLocker(rueidislock.LockerOption{
		// The server has no client tracking.
		ClientOption: rueidis.ClientOption{InitAddress: to.addresses, DisableCache: true},
		KeyMajority:  1,
		KeyValidity:  ttl,
		// The timeout of an attempt, and the pause after it. The default of 20 ms is too short for a busy machine.
		TryNextAfter: ttl / 6,
	})
	var held context.Context
	var release context.CancelFunc
	return adapter{
		"try": func() (err error) {
			held, release, err = locker.TryWithContext(ctx, name)
			return refusedIf(errors.Is(err, rueidislock.ErrNotLocked), err)
		},
		"wait": func() (err error) {
			held, release, err = locker.WithContext(ctx, name)
			return err
		},
		"release": func() error {
			defer release()
			return held.Err()
		},
	}, err
}

var libraries = map[string]func(string, time.Duration, servers) (adapter, error){
	"redislock": openRedislock,
	"redsync":   openRedsync,
	"rueidis":   openRueidislock,
}

func version(library string) string {
	build, _ := debug.ReadBuildInfo()
	for _, module := range build.Deps {
		if strings.Contains(module.Path+"/", "/"+library+"/") {
			return strings.TrimPrefix(module.Version, "v")
		}
	}
	return "?"
}

func serve(connection net.Conn) {
	reply := func(err error, detail string) {
		switch err {
		case nil:
			fmt.Fprintln(connection, "yes", detail)
		case errRefused:
			fmt.Fprintln(connection, "no")
		default:
			fmt.Fprintf(connection, "error %q\n", err)
		}
	}
	requests := bufio.NewScanner(connection)
	if !requests.Scan() {
		return
	}
	words := strings.Fields(requests.Text())
	library, name, addresses := words[0], words[2], strings.Split(words[6], ",")
	ttl, _ := time.ParseDuration(words[3] + "ms")
	lock, err := libraries[library](name, ttl, servers{addresses, words[7]})
	reply(err, version(library))
	for requests.Scan() {
		reply(lock[requests.Text()](), "")
	}
}

func main() {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(listener.Addr().(*net.TCPAddr).Port)
	go func() {
		for {
			connection, err := listener.Accept()
			if err != nil {
				log.Fatal(err)
			}
			go serve(connection)
		}
	}()
	io.Copy(io.Discard, os.Stdin)
}
