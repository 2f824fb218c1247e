// A KMS plugin for kube-apiserver, with the APIs v2 and v1beta1. It requires Go 1.24.
//
//	kms-plugin SOCKET KEY_FILE
//
// The key file stands for the remote KMS. It is read for each request, and the plugin is unhealthy without it.
package main

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
)

// All fields of the KMS APIs are length-delimited.
type message map[byte]string

var annotation = string(message{1: "version.kms.example.com", 2: "1"}.encode())

func (fields message) encode() (raw []byte) {
	for number := byte(1); number <= 4; number++ {
		if value, isSet := fields[number]; isSet {
			raw = append(binary.AppendUvarint(append(raw, number<<3|2), uint64(len(value))), value...)
		}
	}
	return raw
}

func decode(raw []byte) message {
	fields := message{}
	for len(raw) > 0 {
		length, size := binary.Uvarint(raw[1:])
		end := 1 + size + int(length)
		fields[raw[0]>>3] = string(raw[1+size : end])
		raw = raw[end:]
	}
	return fields
}

func call(method string, request message) (message, error) {
	if method == "/v1beta1.KeyManagementService/Version" {
		return message{1: "v1beta1", 2: "test", 3: "1"}, nil
	}
	secret, err := os.ReadFile(os.Args[2])
	if err != nil {
		return nil, errors.New("the KMS is unreachable")
	}
	key := sha256.Sum256(secret)
	keyID := fmt.Sprintf("%.4x", sha256.Sum256(key[:]))
	block, _ := aes.NewCipher(key[:])
	box, _ := cipher.NewGCMWithRandomNonce(block)
	seal := func(text string) string { return string(box.Seal(nil, nil, []byte(text), nil)) }
	open := func(text string) (message, error) {
		plain, err := box.Open(nil, nil, []byte(text), nil)
		return message{1: string(plain)}, err
	}
	switch method {
	case "/v2.KeyManagementService/Status":
		return message{1: "v2", 2: "ok", 3: keyID}, nil
	case "/v2.KeyManagementService/Encrypt":
		return message{1: seal(request[1]), 2: keyID, 3: annotation}, nil
	case "/v2.KeyManagementService/Decrypt":
		if request[3] != keyID || request[4] != annotation {
			return nil, errors.New("unknown key")
		}
		return open(request[1])
	case "/v1beta1.KeyManagementService/Encrypt":
		return message{1: seal(request[2])}, nil
	case "/v1beta1.KeyManagementService/Decrypt":
		return open(request[2])
	}
	return nil, errors.New("unknown method")
}

func serve(writer http.ResponseWriter, request *http.Request) {
	body, _ := io.ReadAll(request.Body)
	writer.Header().Set("Content-Type", "application/grpc")
	response, err := call(request.URL.Path, decode(body[5:]))
	if err != nil {
		writer.Header().Set("Grpc-Status", "2")
		writer.Header().Set("Grpc-Message", err.Error())
		return
	}
	raw := response.encode()
	writer.Write(append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(raw))), raw...))
	writer.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
}

func main() {
	os.Remove(os.Args[1])
	listener, err := net.Listen("unix", os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	server := http.Server{Handler: http.HandlerFunc(serve), Protocols: new(http.Protocols)}
	server.Protocols.SetUnencryptedHTTP2(true)
	log.Fatal(server.Serve(listener))
}
