package client

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Invoke implements grpc.ClientConnInterface, so all unary methods of the generated stubs call it.
// It retries as the package comment describes. If the request asks for a whole list, it fetches all
// pages.
//
// It returns an *UnknownOutcomeError if a mutation may have been applied. It returns an *Error if
// the cluster rejected the call, was unreachable or timed out. Local errors, such as ErrNoToken,
// are returned unchanged.
func (c *Client) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	request, ok := args.(listRequest)
	all, paged := reply.(listResponse)
	if ok && paged {
		if after := fieldOf(request, "after"); after.HasPresence() && !request.ProtoReflect().Has(after) {
			return joinPages(request, all, func(request, page proto.Message) error {
				return c.invoke(ctx, method, request, page, opts...)
			})
		}
	}
	return c.invoke(ctx, method, args, reply, opts...)
}

type listRequest interface {
	proto.Message
	GetAfter() string
}

type listResponse interface {
	proto.Message
	GetNext() string
}

func fieldOf(m proto.Message, name protoreflect.Name) protoreflect.FieldDescriptor {
	return m.ProtoReflect().Descriptor().Fields().ByName(name)
}

// joinPages fetches every page of a list and merges the pages into one response. It does not modify
// the request.
func joinPages(request, all proto.Message, get func(request, page proto.Message) error) error {
	after, next := fieldOf(request, "after"), fieldOf(all, "next")
	ask := request.ProtoReflect().New()
	proto.Merge(ask.Interface(), request)
	for cursor := ""; ; {
		ask.Set(after, protoreflect.ValueOfString(cursor))
		page := all.ProtoReflect().New()
		if err := get(ask.Interface(), page.Interface()); err != nil {
			return err
		}
		if cursor == "" {
			proto.Reset(all)
		}
		cursor = page.Get(next).String()
		page.Clear(next)
		proto.Merge(all, page.Interface())
		if cursor == "" {
			return nil
		}
	}
}
