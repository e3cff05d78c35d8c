// Package resp is a minimal RESP2 client. It never retries, so the caller knows what was sent.
package resp

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Kind is the type of a reply.
type Kind int

const (
	Nil Kind = iota
	Text
	Integer
	Array
	Error
)

// Reply is one reply of a server.
type Reply struct {
	Kind    Kind
	Text    string // of Text and Error
	Integer int64
	Items   []Reply
}

// IsOK reports whether the reply is `OK`.
func (r Reply) IsOK() bool { return r.Kind == Text && r.Text == "OK" }

// Code is the first word of an error, and empty for other replies.
func (r Reply) Code() string {
	if r.Kind != Error {
		return ""
	}
	code, _, _ := strings.Cut(r.Text, " ")
	return code
}

func (r Reply) String() string {
	switch r.Kind {
	case Nil:
		return "nil"
	case Integer:
		return strconv.FormatInt(r.Integer, 10)
	case Array:
		return fmt.Sprint(r.Items)
	}
	return r.Text
}

// Conn is a connection. After an error, it can only be closed.
type Conn struct {
	socket *net.TCPConn
	reader *bufio.Reader
	buffer []byte
}

// Dial connects to HOST:PORT.
func Dial(address string, timeout time.Duration) (*Conn, error) {
	socket, err := net.DialTimeout("tcp", address, timeout)
	if err != nil {
		return nil, err
	}
	return &Conn{socket: socket.(*net.TCPConn), reader: bufio.NewReader(socket)}, nil
}

// Once sends one command on a new connection.
func Once(address string, timeout time.Duration, words ...string) (Reply, error) {
	conn, err := Dial(address, timeout)
	if err != nil {
		return Reply{}, err
	}
	defer conn.Close()
	return conn.Do(timeout, words...)
}

// Close closes the connection.
func (c *Conn) Close() { c.socket.Close() }

// IsOpen reports whether an idle connection is still open, without blocking.
func (c *Conn) IsOpen() bool {
	raw, err := c.socket.SyscallConn()
	if err != nil {
		return false
	}
	var peeked error
	err = raw.Control(func(fd uintptr) {
		_, _, peeked = syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
	})
	return err == nil && peeked == syscall.EAGAIN
}

// Do sends a command and reads its reply.
func (c *Conn) Do(timeout time.Duration, words ...string) (Reply, error) {
	replies, err := c.Pipeline(timeout, [][]string{words})
	if err != nil {
		return Reply{}, err
	}
	return replies[0], nil
}

// Pipeline sends all commands in one write and reads their replies.
func (c *Conn) Pipeline(timeout time.Duration, commands [][]string) ([]Reply, error) {
	c.buffer = c.buffer[:0]
	for _, words := range commands {
		c.buffer = appendHeader(c.buffer, '*', len(words))
		for _, word := range words {
			c.buffer = append(append(appendHeader(c.buffer, '$', len(word)), word...), "\r\n"...)
		}
	}
	if err := c.socket.SetDeadline(time.Now().Add(timeout)); err != nil {
		return nil, err
	}
	if _, err := c.socket.Write(c.buffer); err != nil {
		return nil, err
	}
	return c.readMany(len(commands))
}

// Receive reads a message of a subscription.
func (c *Conn) Receive(timeout time.Duration) (Reply, error) {
	if err := c.socket.SetDeadline(time.Now().Add(timeout)); err != nil {
		return Reply{}, err
	}
	return c.read()
}

func appendHeader(buffer []byte, marker byte, length int) []byte {
	return append(strconv.AppendInt(append(buffer, marker), int64(length), 10), "\r\n"...)
}

func (c *Conn) readMany(count int) (replies []Reply, err error) {
	replies = make([]Reply, count)
	for i := range replies {
		if replies[i], err = c.read(); err != nil {
			return nil, err
		}
	}
	return replies, nil
}

func (c *Conn) read() (Reply, error) {
	line, err := c.reader.ReadString('\n')
	if err != nil {
		return Reply{}, err
	}
	marker, rest := line[0], strings.TrimSuffix(line[1:], "\r\n")
	number, err := strconv.ParseInt(rest, 10, 64)
	switch {
	case marker == '+':
		return Reply{Kind: Text, Text: rest}, nil
	case marker == '-':
		return Reply{Kind: Error, Text: rest}, nil
	case err != nil || !strings.ContainsRune(":$*", rune(marker)):
		panic(fmt.Sprintf("%s sent %q, which is not RESP", c.socket.RemoteAddr(), line))
	case marker == ':':
		return Reply{Kind: Integer, Integer: number}, nil
	case number < 0:
		return Reply{Kind: Nil}, nil
	case marker == '*':
		items, err := c.readMany(int(number))
		return Reply{Kind: Array, Items: items}, err
	}
	text := make([]byte, number+2)
	_, err = io.ReadFull(c.reader, text)
	return Reply{Kind: Text, Text: string(text[:number])}, err
}
