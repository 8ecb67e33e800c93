package servertest

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"testing"
	"time"
)

// This file implements the AMQP 0-9-1 handshake (section 2.2.4 of the specification). RabbitMQ's Go
// client is not used, because it cannot announce the authentication_failure_close capability.
// Without that capability, the server delays each failed login by three seconds.

// Login returns nil if the user can open the default virtual host over AMQP, and otherwise the
// server's error.
func (s *RabbitMQ) Login(user, password string) error {
	c, err := s.dial(user, password)
	if err != nil {
		return err
	}
	// AMQP method connection.close
	return errors.Join(amqpCall(c, amqpMethod(0, 10, 50, "\x00\xc8\x00\x00\x00\x00\x00")), c.Close())
}

// Hold logs in and keeps the connection open. The returned function returns an error if the
// connection no longer works.
func (s *RabbitMQ) Hold(t testing.TB, user, password string) func() error {
	t.Helper()
	c, err := s.dial(user, password)
	must(t, err)
	t.Cleanup(func() { _ = c.Close() }) // the server may have closed the connection already
	var channel byte
	return func() error {
		channel++
		return amqpCall(c, amqpMethod(channel, 20, 10, "\x00")) // AMQP method channel.open
	}
}

func (s *RabbitMQ) dial(user, password string) (net.Conn, error) {
	c, err := net.Dial("tcp4", net.JoinHostPort(Host, strconv.Itoa(s.amqpPort)))
	if err != nil {
		return nil, err
	}
	properties := amqpLong(
		amqpShort("capabilities") + "F" + amqpLong(amqpShort("authentication_failure_close")+"t\x01"))
	startOK := amqpMethod(0, 10, 11,
		properties+amqpShort("PLAIN")+amqpLong("\x00"+user+"\x00"+password)+amqpShort("en_US"))
	// AMQP method connection.tune-ok: 255 channels, frames of 128 KiB, no heartbeat.
	tuneOK := amqpMethod(0, 10, 31, "\x00\xff"+"\x00\x02\x00\x00"+"\x00\x00")
	open := amqpMethod(0, 10, 40, amqpShort("/")+"\x00\x00")
	for _, request := range []string{"AMQP\x00\x00\x09\x01", startOK, tuneOK + open} {
		if err := amqpCall(c, request); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	return c, nil
}

// amqpCall sends a request and reads one frame. It returns an error if that frame is
// connection.close.
func amqpCall(c net.Conn, request string) error {
	if err := c.SetDeadline(time.Now().Add(Timeout)); err != nil {
		return err
	}
	if _, err := io.WriteString(c, request); err != nil {
		return err
	}
	var head [7]byte
	if _, err := io.ReadFull(c, head[:]); err != nil {
		return err
	}
	body := make([]byte, binary.BigEndian.Uint32(head[3:])+1)
	if _, err := io.ReadFull(c, body); err != nil {
		return err
	}
	if body[1] == 10 && body[3] == 50 {
		return fmt.Errorf("the server closes the connection: %s", body[7:][:body[6]])
	}
	return nil
}

func amqpMethod(channel, class, method byte, arguments string) string {
	return string([]byte{1, 0, channel}) + amqpLong(string([]byte{0, class, 0, method})+arguments) + "\xce"
}

func amqpShort(text string) string { return string([]byte{byte(len(text))}) + text }

func amqpLong(text string) string {
	return string(binary.BigEndian.AppendUint32(nil, uint32(len(text)))) + text
}
