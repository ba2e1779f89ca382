version: v2
lint:
  use:
    - STANDARD
  except:
    # The names Sql and Cluster are part of every method's path, which users type.
    - SERVICE_SUFFIX
    # Where an enum has a natural default, such as CONSISTENCY_LINEARIZABLE, that default is its zero value.
    - ENUM_ZERO_VALUE_SUFFIX
  ignore_only:
    # Connect streams batches of requests and responses, so its messages are named frames.
    RPC_REQUEST_STANDARD_NAME:
      - balsa/v1/sql.proto
    RPC_RESPONSE_STANDARD_NAME:
      - balsa/v1/sql.proto
