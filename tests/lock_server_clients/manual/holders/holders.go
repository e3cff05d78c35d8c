// The Go recipe for a group. `outages.py` describes what it does.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"sync/atomic"
	"time"

	"github.com/bsm/redislock"
	"github.com/redis/go-redis/v9"
)

const ttl = 30 * time.Second

func repeat(pause time.Duration, step func() error) {
	for {
		if err := step(); err == nil || errors.Is(err, redislock.ErrNotObtained) {
			time.Sleep(pause)
		} else {
			log.Println("go-redis", err)
			time.Sleep(500 * time.Millisecond)
		}
	}
}

func main() {
	ctx, password := context.Background(), os.Getenv("TENURE_PASSWORD")
	RECIPE(sentinel)
	var inside atomic.Int32
	takeTurn := func() error {
		lock, err := redislock.Obtain(ctx, locks, "turns-go-redis", ttl, nil)
		if err != nil {
			return err
		}
		if inside.Add(1) > 1 {
			fmt.Println("twice go-redis")
		}
		fmt.Println("go-redis")
		time.Sleep(100 * time.Millisecond)
		inside.Add(-1)
		return lock.Release(ctx)
	}
	for range 2 {
		go repeat(50*time.Millisecond, takeTurn)
	}
	for number := range 5 {
		held, err := redislock.Obtain(ctx, locks, fmt.Sprint("held-go-redis-", number), ttl, nil)
		if err != nil {
			log.Fatal(err)
		}
		go repeat(ttl/3, func() error { return held.Refresh(ctx, ttl, nil) })
		time.Sleep(3 * time.Second)
	}
	select {}
}
