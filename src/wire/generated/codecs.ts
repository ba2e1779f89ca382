// Code generated from proto/ by `make generate`. DO NOT EDIT.

// @ts-nocheck: protobufjs generates JavaScript. The exports have types.
import { checkListLength, Codec, missing, NO_BYTES, unknownValue } from "../codec.ts";
import { malformed } from "../message-reader.ts";
import type * as messages from "./messages.ts";
import * as tags from "./tags.ts";

// Replacements for the names that protobufjs provides to its generated code.
const RangeError = () => malformed("a field is longer than its message");
const Error = malformed;
const Reader = { recursionLimit: 100 };
const util = { recursionLimit: 100, emptyObject: {}, makeProp() {} };

export const StatusRequestCodec: Codec<messages.StatusRequest> = new Codec(StatusRequest$encode, StatusRequest$decode);
function StatusRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.usage!==undefined)
    w.uint32(8).bool(m.usage)
  if(m.databases!==undefined)
    w.uint32(16).bool(m.databases)
  return w
}
function StatusRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={usage:undefined,databases:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.usage=r.bool()
        break
      }
      case 16:{
        m.databases=r.bool()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const StatusResponseCodec: Codec<messages.StatusResponse> = new Codec(StatusResponse$encode, StatusResponse$decode);
function StatusResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.id)
    w.uint32(8).uint64(m.id)
  if(m.role!==undefined)
    w.uint32(16).uint32(tags.NODE_ROLE_VALUES.indexOf(m.role))
  if(m.term)
    w.uint32(24).uint64(m.term)
  if(m.leader)
    w.uint32(32).uint64(m.leader)
  if(m.leaderAddress!==undefined)
    w.uint32(42).string(m.leaderAddress)
  if(m.lastIndex)
    w.uint32(48).uint64(m.lastIndex)
  if(m.commitIndex)
    w.uint32(56).uint64(m.commitIndex)
  if(m.appliedIndex)
    w.uint32(64).uint64(m.appliedIndex)
  if(m.lagMs)
    w.uint32(72).uint64(m.lagMs)
  if(m.databaseBytes)
    w.uint32(80).uint64(m.databaseBytes)
  if(m.clusterId!==undefined)
    w.uint32(90).string(m.clusterId)
  if(m.version)
    w.uint32(98).string(m.version)
  if(m.address)
    w.uint32(106).string(m.address)
  if(m.members!=null&&m.members.length){
    for(var i=0;i<m.members.length;++i)
      MemberStatus$encode(m.members[i],w.uint32(114).fork(),q+1).ldelim()
  }
  if(m.unavailableReason!==undefined)
    w.uint32(122).string(m.unavailableReason)
  if(m.pid)
    w.uint32(128).uint64(m.pid)
  if(m.configurationIndex)
    w.uint32(136).uint64(m.configurationIndex)
  if(m.engineVersion!==undefined)
    w.uint32(146).string(m.engineVersion)
  if(m.ownEngineVersion)
    w.uint32(154).string(m.ownEngineVersion)
  if(m.settings!=null&&m.settings.length){
    for(var i=0;i<m.settings.length;++i)
      w.uint32(162).string(m.settings[i])
  }
  if(m.problems!=null&&m.problems.length){
    for(var i=0;i<m.problems.length;++i)
      Problem$encode(m.problems[i],w.uint32(170).fork(),q+1).ldelim()
  }
  if(m.archiveProblem!==undefined)
    w.uint32(178).string(m.archiveProblem)
  if(m.archive!==undefined)
    ArchiveProgress$encode(m.archive,w.uint32(186).fork(),q+1).ldelim()
  if(m.caller!==undefined)
    StatusCaller$encode(m.caller,w.uint32(194).fork(),q+1).ldelim()
  if(m.proceduresVersion!==undefined)
    w.uint32(202).string(m.proceduresVersion)
  if(m.usage!==undefined)
    NodeUsage$encode(m.usage,w.uint32(210).fork(),q+1).ldelim()
  if(m.extensions!==undefined)
    w.uint32(218).string(m.extensions)
  if(m.copying!==undefined)
    w.uint32(242).string(m.copying)
  if(m.highestId)
    w.uint32(248).uint64(m.highestId)
  if(m.longWrite!==undefined)
    LongWrite$encode(m.longWrite,w.uint32(322).fork(),q+1).ldelim()
  if(m.feedBytes!==undefined)
    w.uint32(328).uint64(m.feedBytes)
  if(m.feedOldestMs!==undefined)
    w.uint32(336).uint64(m.feedOldestMs)
  return w
}
function StatusResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={id:0,role:undefined,term:0,leader:0,leaderAddress:undefined,lastIndex:0,commitIndex:0,appliedIndex:0,lagMs:0,databaseBytes:0,feedBytes:undefined,feedOldestMs:undefined,clusterId:undefined,version:"",address:"",members:[],unavailableReason:undefined,pid:0,configurationIndex:0,engineVersion:undefined,ownEngineVersion:"",settings:[],problems:[],archiveProblem:undefined,archive:undefined,caller:undefined,proceduresVersion:undefined,usage:undefined,extensions:undefined,highestId:0,copying:undefined,longWrite:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.id=r.uint64()
        break
      }
      case 16:{
        m.role=tags.NODE_ROLE_VALUES[r.uint64()]??unknownValue("NodeRole")
        break
      }
      case 24:{
        m.term=r.uint64()
        break
      }
      case 32:{
        m.leader=r.uint64()
        break
      }
      case 42:{
        m.leaderAddress=r.string()
        break
      }
      case 48:{
        m.lastIndex=r.uint64()
        break
      }
      case 56:{
        m.commitIndex=r.uint64()
        break
      }
      case 64:{
        m.appliedIndex=r.uint64()
        break
      }
      case 72:{
        m.lagMs=r.uint64()
        break
      }
      case 80:{
        m.databaseBytes=r.uint64()
        break
      }
      case 328:{
        m.feedBytes=r.uint64()
        break
      }
      case 336:{
        m.feedOldestMs=r.uint64()
        break
      }
      case 90:{
        m.clusterId=r.string()
        break
      }
      case 98:{
        m.version=r.string()
        break
      }
      case 106:{
        m.address=r.string()
        break
      }
      case 114:{
        if(!(m.members&&m.members.length))
          m.members=[]
        m.members.push(MemberStatus$decode(r,r.uint64(),undefined,n+1))
        break
      }
      case 122:{
        m.unavailableReason=r.string()
        break
      }
      case 128:{
        m.pid=r.uint64()
        break
      }
      case 136:{
        m.configurationIndex=r.uint64()
        break
      }
      case 146:{
        m.engineVersion=r.string()
        break
      }
      case 154:{
        m.ownEngineVersion=r.string()
        break
      }
      case 162:{
        if(!(m.settings&&m.settings.length))
          m.settings=[]
        m.settings.push(r.string())
        break
      }
      case 170:{
        if(!(m.problems&&m.problems.length))
          m.problems=[]
        m.problems.push(Problem$decode(r,r.uint64(),undefined,n+1))
        break
      }
      case 178:{
        m.archiveProblem=r.string()
        break
      }
      case 186:{
        m.archive=ArchiveProgress$decode(r,r.uint64(),undefined,n+1)
        break
      }
      case 194:{
        m.caller=StatusCaller$decode(r,r.uint64(),undefined,n+1)
        break
      }
      case 202:{
        m.proceduresVersion=r.string()
        break
      }
      case 210:{
        m.usage=NodeUsage$decode(r,r.uint64(),undefined,n+1)
        break
      }
      case 218:{
        m.extensions=r.string()
        break
      }
      case 248:{
        m.highestId=r.uint64()
        break
      }
      case 242:{
        m.copying=r.string()
        break
      }
      case 322:{
        m.longWrite=LongWrite$decode(r,r.uint64(),undefined,n+1)
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  if(m.role===undefined)
    throw missing("StatusResponse.role")
  return m
}

export const LongWriteCodec: Codec<messages.LongWrite> = new Codec(LongWrite$encode, LongWrite$decode);
function LongWrite$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.index)
    w.uint32(8).uint64(m.index)
  if(m.leaderMs)
    w.uint32(16).uint64(m.leaderMs)
  if(m.elapsedMs)
    w.uint32(24).uint64(m.elapsedMs)
  return w
}
function LongWrite$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={index:0,leaderMs:0,elapsedMs:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.index=r.uint64()
        break
      }
      case 16:{
        m.leaderMs=r.uint64()
        break
      }
      case 24:{
        m.elapsedMs=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const NodeUsageCodec: Codec<messages.NodeUsage> = new Codec(NodeUsage$encode, NodeUsage$decode);
function NodeUsage$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.uptimeMs)
    w.uint32(8).uint64(m.uptimeMs)
  if(m.writes!==undefined)
    RequestTotals$encode(m.writes,w.uint32(18).fork(),q+1).ldelim()
  if(m.reads!==undefined)
    RequestTotals$encode(m.reads,w.uint32(26).fork(),q+1).ldelim()
  if(m.disk!==undefined)
    DiskSize$encode(m.disk,w.uint32(34).fork(),q+1).ldelim()
  if(m.databases!=null&&m.databases.length){
    for(var i=0;i<m.databases.length;++i)
      DatabaseLoad$encode(m.databases[i],w.uint32(42).fork(),q+1).ldelim()
  }
  return w
}
function NodeUsage$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={uptimeMs:0,writes:undefined,reads:undefined,disk:undefined,databases:[]}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.uptimeMs=r.uint64()
        break
      }
      case 18:{
        m.writes=RequestTotals$decode(r,r.uint64(),undefined,n+1)
        break
      }
      case 26:{
        m.reads=RequestTotals$decode(r,r.uint64(),undefined,n+1)
        break
      }
      case 34:{
        m.disk=DiskSize$decode(r,r.uint64(),undefined,n+1)
        break
      }
      case 42:{
        if(!(m.databases&&m.databases.length))
          m.databases=[]
        m.databases.push(DatabaseLoad$decode(r,r.uint64(),undefined,n+1))
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const DatabaseLoadCodec: Codec<messages.DatabaseLoad> = new Codec(DatabaseLoad$encode, DatabaseLoad$decode);
function DatabaseLoad$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.name)
    w.uint32(10).string(m.name)
  if(m.readsPerMinute)
    w.uint32(16).uint64(m.readsPerMinute)
  if(m.writesPerMinute)
    w.uint32(24).uint64(m.writesPerMinute)
  return w
}
function DatabaseLoad$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={name:"",readsPerMinute:0,writesPerMinute:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.name=r.string()
        break
      }
      case 16:{
        m.readsPerMinute=r.uint64()
        break
      }
      case 24:{
        m.writesPerMinute=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const RequestTotalsCodec: Codec<messages.RequestTotals> = new Codec(RequestTotals$encode, RequestTotals$decode);
function RequestTotals$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.succeeded)
    w.uint32(8).uint64(m.succeeded)
  if(m.failed)
    w.uint32(16).uint64(m.failed)
  if(m.buckets!=null&&m.buckets.length){
    w.uint32(26).fork()
    for(var i=0;i<m.buckets.length;++i)
      w.uint64(m.buckets[i])
    w.ldelim()
  }
  return w
}
function RequestTotals$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={succeeded:0,failed:0,buckets:[]}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.succeeded=r.uint64()
        break
      }
      case 16:{
        m.failed=r.uint64()
        break
      }
      case 26:case 24:{
        if(!(m.buckets&&m.buckets.length))
          m.buckets=[]
        if((t&7)===2){
          var c2=r.uint32()+r.pos
          if(c2>r.len)
            throw RangeError("index out of range")
          r.len=c2
          while(r.pos<c2)
            m.buckets.push(r.uint64())
          if(r.pos!==c2)
            throw RangeError("index out of range")
          r.len=c
        }else
          m.buckets.push(r.uint64())
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const DiskSizeCodec: Codec<messages.DiskSize> = new Codec(DiskSize$encode, DiskSize$decode);
function DiskSize$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.freeBytes)
    w.uint32(8).uint64(m.freeBytes)
  if(m.totalBytes)
    w.uint32(16).uint64(m.totalBytes)
  return w
}
function DiskSize$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={freeBytes:0,totalBytes:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.freeBytes=r.uint64()
        break
      }
      case 16:{
        m.totalBytes=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const StatusCallerCodec: Codec<messages.StatusCaller> = new Codec(StatusCaller$encode, StatusCaller$decode);
function StatusCaller$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.user!==undefined)
    w.uint32(10).string(m.user)
  if(m.role)
    w.uint32(18).string(m.role)
  if(m.database!==undefined)
    w.uint32(26).string(m.database)
  return w
}
function StatusCaller$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={user:undefined,role:"",database:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.user=r.string()
        break
      }
      case 18:{
        m.role=r.string()
        break
      }
      case 26:{
        m.database=r.string()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ArchiveProgressCodec: Codec<messages.ArchiveProgress> = new Codec(ArchiveProgress$encode, ArchiveProgress$decode);
function ArchiveProgress$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.archivedIndex)
    w.uint32(8).uint64(m.archivedIndex)
  if(m.lagMs)
    w.uint32(16).uint64(m.lagMs)
  return w
}
function ArchiveProgress$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={archivedIndex:0,lagMs:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.archivedIndex=r.uint64()
        break
      }
      case 16:{
        m.lagMs=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ProblemCodec: Codec<messages.Problem> = new Codec(Problem$encode, Problem$decode);
function Problem$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.code)
    w.uint32(10).string(m.code)
  if(m.severity!==undefined)
    w.uint32(16).uint32(tags.PROBLEM_SEVERITY_VALUES.indexOf(m.severity))
  if(m.message)
    w.uint32(26).string(m.message)
  if(m.fix)
    w.uint32(34).string(m.fix)
  if(m.runbook)
    w.uint32(42).string(m.runbook)
  return w
}
function Problem$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={code:"",severity:undefined,message:"",fix:"",runbook:""}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.code=r.string()
        break
      }
      case 16:{
        m.severity=tags.PROBLEM_SEVERITY_VALUES[r.uint64()]??unknownValue("ProblemSeverity")
        break
      }
      case 26:{
        m.message=r.string()
        break
      }
      case 34:{
        m.fix=r.string()
        break
      }
      case 42:{
        m.runbook=r.string()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  if(m.severity===undefined)
    throw missing("Problem.severity")
  return m
}

export const MemberStatusCodec: Codec<messages.MemberStatus> = new Codec(MemberStatus$encode, MemberStatus$decode);
function MemberStatus$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.id)
    w.uint32(8).uint64(m.id)
  if(m.address!==undefined)
    w.uint32(18).string(m.address)
  if(m.role!==undefined)
    w.uint32(24).uint32(tags.MEMBER_ROLE_VALUES.indexOf(m.role))
  if(m.awaitsVote)
    w.uint32(32).bool(m.awaitsVote)
  if(m.connected)
    w.uint32(40).bool(m.connected)
  if(m.matchIndex)
    w.uint32(48).uint64(m.matchIndex)
  if(m.caughtUp)
    w.uint32(56).bool(m.caughtUp)
  if(m.engineVersion!==undefined)
    w.uint32(66).string(m.engineVersion)
  if(m.stuck)
    w.uint32(72).bool(m.stuck)
  return w
}
function MemberStatus$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={id:0,address:undefined,role:undefined,awaitsVote:false,connected:false,matchIndex:0,caughtUp:false,engineVersion:undefined,stuck:false}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.id=r.uint64()
        break
      }
      case 18:{
        m.address=r.string()
        break
      }
      case 24:{
        m.role=tags.MEMBER_ROLE_VALUES[r.uint64()]??unknownValue("MemberRole")
        break
      }
      case 32:{
        m.awaitsVote=r.bool()
        break
      }
      case 40:{
        m.connected=r.bool()
        break
      }
      case 48:{
        m.matchIndex=r.uint64()
        break
      }
      case 56:{
        m.caughtUp=r.bool()
        break
      }
      case 66:{
        m.engineVersion=r.string()
        break
      }
      case 72:{
        m.stuck=r.bool()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  if(m.role===undefined)
    throw missing("MemberStatus.role")
  return m
}

export const MemberStepCodec: Codec<messages.MemberStep> = new Codec(MemberStep$encode, MemberStep$decode);
function MemberStep$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.kind!==undefined)
    w.uint32(8).uint32(tags.MEMBER_STEP_KIND_VALUES.indexOf(m.kind))
  if(m.id)
    w.uint32(16).uint64(m.id)
  if(m.address)
    w.uint32(26).string(m.address)
  if(m.learner)
    w.uint32(32).bool(m.learner)
  return w
}
function MemberStep$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={kind:undefined,id:0,address:"",learner:false}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.kind=tags.MEMBER_STEP_KIND_VALUES[r.uint64()]??unknownValue("MemberStepKind")
        break
      }
      case 16:{
        m.id=r.uint64()
        break
      }
      case 26:{
        m.address=r.string()
        break
      }
      case 32:{
        m.learner=r.bool()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  if(m.kind===undefined)
    throw missing("MemberStep.kind")
  return m
}

export const ChangeMembersRequestCodec: Codec<messages.ChangeMembersRequest> = new Codec(ChangeMembersRequest$encode, ChangeMembersRequest$decode);
function ChangeMembersRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.steps!=null&&m.steps.length){
    for(var i=0;i<m.steps.length;++i)
      MemberStep$encode(m.steps[i],w.uint32(10).fork(),q+1).ldelim()
  }
  if(m.expected!==undefined)
    w.uint32(16).uint64(m.expected)
  if(m.timeoutMs)
    w.uint32(24).uint32(m.timeoutMs)
  if(m.beforeStart!==undefined)
    w.uint32(32).bool(m.beforeStart)
  return w
}
function ChangeMembersRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={steps:[],expected:undefined,timeoutMs:0,beforeStart:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        if(!(m.steps&&m.steps.length))
          m.steps=[]
        checkListLength(m.steps,1000,"ChangeMembersRequest.steps").push(MemberStep$decode(r,r.uint64(),undefined,n+1))
        break
      }
      case 16:{
        m.expected=r.uint64()
        break
      }
      case 24:{
        m.timeoutMs=r.uint32()
        break
      }
      case 32:{
        m.beforeStart=r.bool()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ChangeMembersResponseCodec: Codec<messages.ChangeMembersResponse> = new Codec(ChangeMembersResponse$encode, ChangeMembersResponse$decode);
function ChangeMembersResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.configurationIndex)
    w.uint32(8).uint64(m.configurationIndex)
  return w
}
function ChangeMembersResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={configurationIndex:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.configurationIndex=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const VouchRequestCodec: Codec<messages.VouchRequest> = new Codec(VouchRequest$encode, VouchRequest$decode);
function VouchRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.ids!=null&&m.ids.length){
    w.uint32(10).fork()
    for(var i=0;i<m.ids.length;++i)
      w.uint64(m.ids[i])
    w.ldelim()
  }
  return w
}
function VouchRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={ids:[]}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:case 8:{
        if(!(m.ids&&m.ids.length))
          m.ids=[]
        if((t&7)===2){
          var c2=r.uint32()+r.pos
          if(c2>r.len)
            throw RangeError("index out of range")
          r.len=c2
          while(r.pos<c2)
            checkListLength(m.ids,1000,"VouchRequest.ids").push(r.uint64())
          if(r.pos!==c2)
            throw RangeError("index out of range")
          r.len=c
        }else
          checkListLength(m.ids,1000,"VouchRequest.ids").push(r.uint64())
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const VouchResponseCodec: Codec<messages.VouchResponse> = new Codec(VouchResponse$encode, VouchResponse$decode);
function VouchResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  return w
}
function VouchResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const TransferLeadershipRequestCodec: Codec<messages.TransferLeadershipRequest> = new Codec(TransferLeadershipRequest$encode, TransferLeadershipRequest$decode);
function TransferLeadershipRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.to)
    w.uint32(8).uint64(m.to)
  if(m.timeoutMs)
    w.uint32(16).uint32(m.timeoutMs)
  return w
}
function TransferLeadershipRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={to:0,timeoutMs:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.to=r.uint64()
        break
      }
      case 16:{
        m.timeoutMs=r.uint32()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const TransferLeadershipResponseCodec: Codec<messages.TransferLeadershipResponse> = new Codec(TransferLeadershipResponse$encode, TransferLeadershipResponse$decode);
function TransferLeadershipResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.leader)
    w.uint32(8).uint64(m.leader)
  return w
}
function TransferLeadershipResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={leader:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.leader=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const VacuumRequestCodec: Codec<messages.VacuumRequest> = new Codec(VacuumRequest$encode, VacuumRequest$decode);
function VacuumRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  return w
}
function VacuumRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const VacuumResponseCodec: Codec<messages.VacuumResponse> = new Codec(VacuumResponse$encode, VacuumResponse$decode);
function VacuumResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.before)
    w.uint32(8).uint64(m.before)
  if(m.after)
    w.uint32(16).uint64(m.after)
  if(m.skipped!=null&&m.skipped.length){
    for(var i=0;i<m.skipped.length;++i)
      w.uint32(26).string(m.skipped[i])
  }
  return w
}
function VacuumResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={before:0,after:0,skipped:[]}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.before=r.uint64()
        break
      }
      case 16:{
        m.after=r.uint64()
        break
      }
      case 26:{
        if(!(m.skipped&&m.skipped.length))
          m.skipped=[]
        m.skipped.push(r.string())
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const UpgradeEngineRequestCodec: Codec<messages.UpgradeEngineRequest> = new Codec(UpgradeEngineRequest$encode, UpgradeEngineRequest$decode);
function UpgradeEngineRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.version!==undefined)
    w.uint32(10).string(m.version)
  if(m.majority)
    w.uint32(16).bool(m.majority)
  if(m.timeoutMs)
    w.uint32(24).uint32(m.timeoutMs)
  return w
}
function UpgradeEngineRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={version:undefined,majority:false,timeoutMs:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.version=r.string()
        break
      }
      case 16:{
        m.majority=r.bool()
        break
      }
      case 24:{
        m.timeoutMs=r.uint32()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const UpgradeEngineResponseCodec: Codec<messages.UpgradeEngineResponse> = new Codec(UpgradeEngineResponse$encode, UpgradeEngineResponse$decode);
function UpgradeEngineResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.version)
    w.uint32(10).string(m.version)
  if(m.before!==undefined)
    w.uint32(18).string(m.before)
  return w
}
function UpgradeEngineResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={version:"",before:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.version=r.string()
        break
      }
      case 18:{
        m.before=r.string()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const SetSettingRequestCodec: Codec<messages.SetSettingRequest> = new Codec(SetSettingRequest$encode, SetSettingRequest$decode);
function SetSettingRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.name)
    w.uint32(10).string(m.name)
  if(m.value)
    w.uint32(18).string(m.value)
  if(m.timeoutMs)
    w.uint32(24).uint32(m.timeoutMs)
  return w
}
function SetSettingRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={name:"",value:"",timeoutMs:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.name=r.string()
        break
      }
      case 18:{
        m.value=r.string()
        break
      }
      case 24:{
        m.timeoutMs=r.uint32()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const SetSettingResponseCodec: Codec<messages.SetSettingResponse> = new Codec(SetSettingResponse$encode, SetSettingResponse$decode);
function SetSettingResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  return w
}
function SetSettingResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const UsersRequestCodec: Codec<messages.UsersRequest> = new Codec(UsersRequest$encode, UsersRequest$decode);
function UsersRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.database!==undefined)
    w.uint32(10).string(m.database)
  return w
}
function UsersRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={database:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.database=r.string()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const UsersResponseCodec: Codec<messages.UsersResponse> = new Codec(UsersResponse$encode, UsersResponse$decode);
function UsersResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.users!=null&&m.users.length){
    for(var i=0;i<m.users.length;++i)
      User$encode(m.users[i],w.uint32(10).fork(),q+1).ldelim()
  }
  if(m.tokens!=null&&m.tokens.length){
    for(var i=0;i<m.tokens.length;++i)
      UserToken$encode(m.tokens[i],w.uint32(18).fork(),q+1).ldelim()
  }
  return w
}
function UsersResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={users:[],tokens:[]}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        if(!(m.users&&m.users.length))
          m.users=[]
        m.users.push(User$decode(r,r.uint64(),undefined,n+1))
        break
      }
      case 18:{
        if(!(m.tokens&&m.tokens.length))
          m.tokens=[]
        m.tokens.push(UserToken$decode(r,r.uint64(),undefined,n+1))
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const UserCodec: Codec<messages.User> = new Codec(User$encode, User$decode);
function User$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.name)
    w.uint32(10).string(m.name)
  if(m.role)
    w.uint32(18).string(m.role)
  return w
}
function User$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={name:"",role:""}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.name=r.string()
        break
      }
      case 18:{
        m.role=r.string()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const UserTokenCodec: Codec<messages.UserToken> = new Codec(UserToken$encode, UserToken$decode);
function UserToken$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.sha256)
    w.uint32(10).string(m.sha256)
  if(m.user)
    w.uint32(18).string(m.user)
  if(m.expiresMs)
    w.uint32(24).uint64(m.expiresMs)
  if(m.role!==undefined)
    w.uint32(34).string(m.role)
  if(m.createdMs)
    w.uint32(40).uint64(m.createdMs)
  return w
}
function UserToken$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={sha256:"",user:"",expiresMs:0,role:undefined,createdMs:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.sha256=r.string()
        break
      }
      case 18:{
        m.user=r.string()
        break
      }
      case 24:{
        m.expiresMs=r.uint64()
        break
      }
      case 34:{
        m.role=r.string()
        break
      }
      case 40:{
        m.createdMs=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ArchiveRequestCodec: Codec<messages.ArchiveRequest> = new Codec(ArchiveRequest$encode, ArchiveRequest$decode);
function ArchiveRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.index)
    w.uint32(8).uint64(m.index)
  if(m.timeoutMs)
    w.uint32(16).uint32(m.timeoutMs)
  if(m.database!==undefined)
    w.uint32(26).string(m.database)
  return w
}
function ArchiveRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={index:0,timeoutMs:0,database:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.index=r.uint64()
        break
      }
      case 16:{
        m.timeoutMs=r.uint32()
        break
      }
      case 26:{
        m.database=r.string()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ArchiveResponseCodec: Codec<messages.ArchiveResponse> = new Codec(ArchiveResponse$encode, ArchiveResponse$decode);
function ArchiveResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  return w
}
function ArchiveResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ArchiveRangesRequestCodec: Codec<messages.ArchiveRangesRequest> = new Codec(ArchiveRangesRequest$encode, ArchiveRangesRequest$decode);
function ArchiveRangesRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.days!==undefined)
    w.uint32(8).uint32(m.days)
  return w
}
function ArchiveRangesRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={days:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.days=r.uint32()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ArchiveRangesResponseCodec: Codec<messages.ArchiveRangesResponse> = new Codec(ArchiveRangesResponse$encode, ArchiveRangesResponse$decode);
function ArchiveRangesResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.url)
    w.uint32(10).string(m.url)
  if(m.clusterId)
    w.uint32(18).string(m.clusterId)
  if(m.ranges!=null&&m.ranges.length){
    for(var i=0;i<m.ranges.length;++i)
      RestorableRange$encode(m.ranges[i],w.uint32(26).fork(),q+1).ldelim()
  }
  if(m.problems!=null&&m.problems.length){
    for(var i=0;i<m.problems.length;++i)
      w.uint32(34).string(m.problems[i])
  }
  if(m.extensions!=null&&m.extensions.length){
    for(var i=0;i<m.extensions.length;++i)
      w.uint32(42).string(m.extensions[i])
  }
  if(m.uncheckedFromMs!==undefined)
    w.uint32(48).uint64(m.uncheckedFromMs)
  return w
}
function ArchiveRangesResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={url:"",clusterId:"",ranges:[],problems:[],extensions:[],uncheckedFromMs:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.url=r.string()
        break
      }
      case 18:{
        m.clusterId=r.string()
        break
      }
      case 26:{
        if(!(m.ranges&&m.ranges.length))
          m.ranges=[]
        m.ranges.push(RestorableRange$decode(r,r.uint64(),undefined,n+1))
        break
      }
      case 34:{
        if(!(m.problems&&m.problems.length))
          m.problems=[]
        m.problems.push(r.string())
        break
      }
      case 42:{
        if(!(m.extensions&&m.extensions.length))
          m.extensions=[]
        m.extensions.push(r.string())
        break
      }
      case 48:{
        m.uncheckedFromMs=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const SearchArchiveRequestCodec: Codec<messages.SearchArchiveRequest> = new Codec(SearchArchiveRequest$encode, SearchArchiveRequest$decode);
function SearchArchiveRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.text!==undefined)
    w.uint32(10).string(m.text)
  if(m.table!==undefined)
    w.uint32(18).string(m.table)
  if(m.database!==undefined)
    w.uint32(26).string(m.database)
  if(m.sinceMs!==undefined)
    w.uint32(32).uint64(m.sinceMs)
  if(m.untilMs!==undefined)
    w.uint32(40).uint64(m.untilMs)
  if(m.before!==undefined)
    w.uint32(48).uint64(m.before)
  if(m.parameters!==undefined)
    w.uint32(56).bool(m.parameters)
  if(m.limit)
    w.uint32(64).uint32(m.limit)
  if(m.clusterId!==undefined)
    w.uint32(74).string(m.clusterId)
  return w
}
function SearchArchiveRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={text:undefined,table:undefined,database:undefined,sinceMs:undefined,untilMs:undefined,before:undefined,parameters:undefined,limit:0,clusterId:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.text=r.string()
        break
      }
      case 18:{
        m.table=r.string()
        break
      }
      case 26:{
        m.database=r.string()
        break
      }
      case 32:{
        m.sinceMs=r.uint64()
        break
      }
      case 40:{
        m.untilMs=r.uint64()
        break
      }
      case 48:{
        m.before=r.uint64()
        break
      }
      case 56:{
        m.parameters=r.bool()
        break
      }
      case 64:{
        m.limit=r.uint32()
        break
      }
      case 74:{
        m.clusterId=r.string()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const SearchArchiveResponseCodec: Codec<messages.SearchArchiveResponse> = new Codec(SearchArchiveResponse$encode, SearchArchiveResponse$decode);
function SearchArchiveResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.writes!=null&&m.writes.length){
    for(var i=0;i<m.writes.length;++i)
      ArchivedWrite$encode(m.writes[i],w.uint32(10).fork(),q+1).ldelim()
  }
  if(m.continueBefore!==undefined)
    w.uint32(16).uint64(m.continueBefore)
  if(m.problems!=null&&m.problems.length){
    for(var i=0;i<m.problems.length;++i)
      w.uint32(26).string(m.problems[i])
  }
  if(m.beginsMs!==undefined)
    w.uint32(32).uint64(m.beginsMs)
  return w
}
function SearchArchiveResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={writes:[],continueBefore:undefined,problems:[],beginsMs:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        if(!(m.writes&&m.writes.length))
          m.writes=[]
        m.writes.push(ArchivedWrite$decode(r,r.uint64(),undefined,n+1))
        break
      }
      case 16:{
        m.continueBefore=r.uint64()
        break
      }
      case 26:{
        if(!(m.problems&&m.problems.length))
          m.problems=[]
        m.problems.push(r.string())
        break
      }
      case 32:{
        m.beginsMs=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ArchivedWriteCodec: Codec<messages.ArchivedWrite> = new Codec(ArchivedWrite$encode, ArchivedWrite$decode);
function ArchivedWrite$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.index)
    w.uint32(8).uint64(m.index)
  if(m.timeMs)
    w.uint32(16).uint64(m.timeMs)
  if(m.database)
    w.uint32(26).string(m.database)
  if(m.user)
    w.uint32(34).string(m.user)
  if(m.sql)
    w.uint32(42).string(m.sql)
  if(m.parameters!==undefined)
    w.uint32(50).string(m.parameters)
  if(m.changes!==undefined)
    w.uint32(56).uint64(m.changes)
  if(m.matches)
    w.uint32(64).uint32(m.matches)
  if(m.changesMin)
    w.uint32(72).uint64(m.changesMin)
  return w
}
function ArchivedWrite$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={index:0,timeMs:0,database:"",user:"",sql:"",parameters:undefined,changes:undefined,matches:0,changesMin:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.index=r.uint64()
        break
      }
      case 16:{
        m.timeMs=r.uint64()
        break
      }
      case 26:{
        m.database=r.string()
        break
      }
      case 34:{
        m.user=r.string()
        break
      }
      case 42:{
        m.sql=r.string()
        break
      }
      case 50:{
        m.parameters=r.string()
        break
      }
      case 56:{
        m.changes=r.uint64()
        break
      }
      case 64:{
        m.matches=r.uint32()
        break
      }
      case 72:{
        m.changesMin=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const RestorableRangeCodec: Codec<messages.RestorableRange> = new Codec(RestorableRange$encode, RestorableRange$decode);
function RestorableRange$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.fromIndex)
    w.uint32(8).uint64(m.fromIndex)
  if(m.toIndex)
    w.uint32(16).uint64(m.toIndex)
  if(m.fromMs)
    w.uint32(24).uint64(m.fromMs)
  if(m.toMs)
    w.uint32(32).uint64(m.toMs)
  return w
}
function RestorableRange$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={fromIndex:0,toIndex:0,fromMs:0,toMs:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.fromIndex=r.uint64()
        break
      }
      case 16:{
        m.toIndex=r.uint64()
        break
      }
      case 24:{
        m.fromMs=r.uint64()
        break
      }
      case 32:{
        m.toMs=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ExportRequestCodec: Codec<messages.ExportRequest> = new Codec(ExportRequest$encode, ExportRequest$decode);
function ExportRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.stale)
    w.uint32(8).bool(m.stale)
  if(m.database!==undefined)
    w.uint32(18).string(m.database)
  if(m.asIs!==undefined)
    w.uint32(24).bool(m.asIs)
  if(m.since!==undefined)
    w.uint32(34).string(m.since)
  if(m.reserve!==undefined)
    w.uint32(40).bool(m.reserve)
  return w
}
function ExportRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={stale:false,database:undefined,asIs:undefined,since:undefined,reserve:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.stale=r.bool()
        break
      }
      case 18:{
        m.database=r.string()
        break
      }
      case 24:{
        m.asIs=r.bool()
        break
      }
      case 34:{
        m.since=r.string()
        break
      }
      case 40:{
        m.reserve=r.bool()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ExportResponseCodec: Codec<messages.ExportResponse> = new Codec(ExportResponse$encode, ExportResponse$decode);
function ExportResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.index)
    w.uint32(8).uint64(m.index)
  if(m.term)
    w.uint32(16).uint64(m.term)
  if(m.bytes)
    w.uint32(24).uint64(m.bytes)
  if(m.digest)
    w.uint32(34).string(m.digest)
  if(m.node)
    w.uint32(40).uint64(m.node)
  if(m.data.length>0)
    w.uint32(50).bytes(m.data)
  if(m.problem!==undefined)
    w.uint32(58).string(m.problem)
  if(m.copyId!==undefined)
    w.uint32(66).string(m.copyId)
  if(m.changedBytes!==undefined)
    w.uint32(72).uint64(m.changedBytes)
  if(m.offsets!=null&&m.offsets.length){
    w.uint32(82).fork()
    for(var i=0;i<m.offsets.length;++i)
      w.uint64(m.offsets[i])
    w.ldelim()
  }
  return w
}
function ExportResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={index:0,term:0,bytes:0,digest:"",node:0,data:NO_BYTES,problem:undefined,copyId:undefined,changedBytes:undefined,offsets:[]}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.index=r.uint64()
        break
      }
      case 16:{
        m.term=r.uint64()
        break
      }
      case 24:{
        m.bytes=r.uint64()
        break
      }
      case 34:{
        m.digest=r.string()
        break
      }
      case 40:{
        m.node=r.uint64()
        break
      }
      case 50:{
        m.data=r.bytes()
        break
      }
      case 58:{
        m.problem=r.string()
        break
      }
      case 66:{
        m.copyId=r.string()
        break
      }
      case 72:{
        m.changedBytes=r.uint64()
        break
      }
      case 82:case 80:{
        if(!(m.offsets&&m.offsets.length))
          m.offsets=[]
        if((t&7)===2){
          var c2=r.uint32()+r.pos
          if(c2>r.len)
            throw RangeError("index out of range")
          r.len=c2
          while(r.pos<c2)
            m.offsets.push(r.uint64())
          if(r.pos!==c2)
            throw RangeError("index out of range")
          r.len=c
        }else
          m.offsets.push(r.uint64())
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const UploadRequestCodec: Codec<messages.UploadRequest> = new Codec(UploadRequest$encode, UploadRequest$decode);
function UploadRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.image!==undefined)
    w.uint32(10).string(m.image)
  if(m.isForwarded!==undefined)
    w.uint32(16).bool(m.isForwarded)
  if(m.from!==undefined)
    w.uint32(26).string(m.from)
  if(m.data.length>0)
    w.uint32(34).bytes(m.data)
  if(m.offsets!=null&&m.offsets.length){
    w.uint32(42).fork()
    for(var i=0;i<m.offsets.length;++i)
      w.uint64(m.offsets[i])
    w.ldelim()
  }
  if(m.checksum)
    w.uint32(48).uint32(m.checksum)
  if(m.bytes!==undefined)
    w.uint32(56).uint64(m.bytes)
  if(m.flush!==undefined)
    w.uint32(64).bool(m.flush)
  return w
}
function UploadRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={image:undefined,isForwarded:undefined,from:undefined,data:NO_BYTES,offsets:[],checksum:0,bytes:undefined,flush:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.image=r.string()
        break
      }
      case 16:{
        m.isForwarded=r.bool()
        break
      }
      case 26:{
        m.from=r.string()
        break
      }
      case 34:{
        m.data=r.bytes()
        break
      }
      case 42:case 40:{
        if(!(m.offsets&&m.offsets.length))
          m.offsets=[]
        if((t&7)===2){
          var c2=r.uint32()+r.pos
          if(c2>r.len)
            throw RangeError("index out of range")
          r.len=c2
          while(r.pos<c2)
            checkListLength(m.offsets,100000,"UploadRequest.offsets").push(r.uint64())
          if(r.pos!==c2)
            throw RangeError("index out of range")
          r.len=c
        }else
          checkListLength(m.offsets,100000,"UploadRequest.offsets").push(r.uint64())
        break
      }
      case 48:{
        m.checksum=r.uint32()
        break
      }
      case 56:{
        m.bytes=r.uint64()
        break
      }
      case 64:{
        m.flush=r.bool()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const UploadResponseCodec: Codec<messages.UploadResponse> = new Codec(UploadResponse$encode, UploadResponse$decode);
function UploadResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.isAcknowledged)
    w.uint32(8).bool(m.isAcknowledged)
  if(m.doneBytes)
    w.uint32(16).uint64(m.doneBytes)
  if(m.totalBytes)
    w.uint32(24).uint64(m.totalBytes)
  if(m.image!==undefined)
    Image$encode(m.image,w.uint32(34).fork(),q+1).ldelim()
  return w
}
function UploadResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={isAcknowledged:false,doneBytes:0,totalBytes:0,image:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.isAcknowledged=r.bool()
        break
      }
      case 16:{
        m.doneBytes=r.uint64()
        break
      }
      case 24:{
        m.totalBytes=r.uint64()
        break
      }
      case 34:{
        m.image=Image$decode(r,r.uint64(),undefined,n+1)
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const StatementsRequestCodec: Codec<messages.StatementsRequest> = new Codec(StatementsRequest$encode, StatementsRequest$decode);
function StatementsRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.database!==undefined)
    w.uint32(10).string(m.database)
  return w
}
function StatementsRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={database:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.database=r.string()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const StatementsResponseCodec: Codec<messages.StatementsResponse> = new Codec(StatementsResponse$encode, StatementsResponse$decode);
function StatementsResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.statements!=null&&m.statements.length){
    for(var i=0;i<m.statements.length;++i)
      StatementTotals$encode(m.statements[i],w.uint32(10).fork(),q+1).ldelim()
  }
  if(m.periodMs)
    w.uint32(16).uint64(m.periodMs)
  if(m.isIncomplete)
    w.uint32(24).bool(m.isIncomplete)
  return w
}
function StatementsResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={statements:[],periodMs:0,isIncomplete:false}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        if(!(m.statements&&m.statements.length))
          m.statements=[]
        m.statements.push(StatementTotals$decode(r,r.uint64(),undefined,n+1))
        break
      }
      case 16:{
        m.periodMs=r.uint64()
        break
      }
      case 24:{
        m.isIncomplete=r.bool()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const StatementTotalsCodec: Codec<messages.StatementTotals> = new Codec(StatementTotals$encode, StatementTotals$decode);
function StatementTotals$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.text)
    w.uint32(10).string(m.text)
  if(m.database)
    w.uint32(18).string(m.database)
  if(m.calls)
    w.uint32(24).uint64(m.calls)
  if(m.errors)
    w.uint32(32).uint64(m.errors)
  if(m.rows)
    w.uint32(40).uint64(m.rows)
  if(m.totalMs)
    w.uint32(49).double(m.totalMs)
  if(m.maxMs)
    w.uint32(57).double(m.maxMs)
  if(m.waitMs)
    w.uint32(65).double(m.waitMs)
  if(m.blockingMs)
    w.uint32(73).double(m.blockingMs)
  if(m.idleMs)
    w.uint32(81).double(m.idleMs)
  if(m.bytes)
    w.uint32(88).uint64(m.bytes)
  return w
}
function StatementTotals$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={text:"",database:"",calls:0,errors:0,rows:0,totalMs:0,maxMs:0,waitMs:0,blockingMs:0,idleMs:0,bytes:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.text=r.string()
        break
      }
      case 18:{
        m.database=r.string()
        break
      }
      case 24:{
        m.calls=r.uint64()
        break
      }
      case 32:{
        m.errors=r.uint64()
        break
      }
      case 40:{
        m.rows=r.uint64()
        break
      }
      case 49:{
        m.totalMs=r.double()
        break
      }
      case 57:{
        m.maxMs=r.double()
        break
      }
      case 65:{
        m.waitMs=r.double()
        break
      }
      case 73:{
        m.blockingMs=r.double()
        break
      }
      case 81:{
        m.idleMs=r.double()
        break
      }
      case 88:{
        m.bytes=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ResetStatementsRequestCodec: Codec<messages.ResetStatementsRequest> = new Codec(ResetStatementsRequest$encode, ResetStatementsRequest$decode);
function ResetStatementsRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  return w
}
function ResetStatementsRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ResetStatementsResponseCodec: Codec<messages.ResetStatementsResponse> = new Codec(ResetStatementsResponse$encode, ResetStatementsResponse$decode);
function ResetStatementsResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  return w
}
function ResetStatementsResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ActivityRequestCodec: Codec<messages.ActivityRequest> = new Codec(ActivityRequest$encode, ActivityRequest$decode);
function ActivityRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  return w
}
function ActivityRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ActivityResponseCodec: Codec<messages.ActivityResponse> = new Codec(ActivityResponse$encode, ActivityResponse$decode);
function ActivityResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.requests!=null&&m.requests.length){
    for(var i=0;i<m.requests.length;++i)
      Activity$encode(m.requests[i],w.uint32(10).fork(),q+1).ldelim()
  }
  if(m.omitted)
    w.uint32(16).uint64(m.omitted)
  return w
}
function ActivityResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={requests:[],omitted:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        if(!(m.requests&&m.requests.length))
          m.requests=[]
        m.requests.push(Activity$decode(r,r.uint64(),undefined,n+1))
        break
      }
      case 16:{
        m.omitted=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ActivityCodec: Codec<messages.Activity> = new Codec(Activity$encode, Activity$decode);
function Activity$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.id)
    w.uint32(10).string(m.id)
  if(m.node)
    w.uint32(16).uint64(m.node)
  if(m.kind!==undefined)
    w.uint32(24).uint32(tags.ACTIVITY_KIND_VALUES.indexOf(m.kind))
  if(m.state!==undefined)
    w.uint32(32).uint32(tags.ACTIVITY_STATE_VALUES.indexOf(m.state))
  if(m.ageMs)
    w.uint32(40).uint64(m.ageMs)
  if(m.user!==undefined)
    w.uint32(50).string(m.user)
  if(m.client!==undefined)
    w.uint32(58).string(m.client)
  if(m.sql!==undefined)
    w.uint32(66).string(m.sql)
  if(m.blocks)
    w.uint32(72).uint64(m.blocks)
  if(m.blockedBy!==undefined)
    w.uint32(82).string(m.blockedBy)
  if(m.hidden)
    w.uint32(88).bool(m.hidden)
  if(m.database)
    w.uint32(98).string(m.database)
  return w
}
function Activity$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={id:"",node:0,kind:undefined,state:undefined,ageMs:0,user:undefined,client:undefined,sql:undefined,blocks:0,blockedBy:undefined,hidden:false,database:""}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.id=r.string()
        break
      }
      case 16:{
        m.node=r.uint64()
        break
      }
      case 24:{
        m.kind=tags.ACTIVITY_KIND_VALUES[r.uint64()]??unknownValue("ActivityKind")
        break
      }
      case 32:{
        m.state=tags.ACTIVITY_STATE_VALUES[r.uint64()]??unknownValue("ActivityState")
        break
      }
      case 40:{
        m.ageMs=r.uint64()
        break
      }
      case 50:{
        m.user=r.string()
        break
      }
      case 58:{
        m.client=r.string()
        break
      }
      case 66:{
        m.sql=r.string()
        break
      }
      case 72:{
        m.blocks=r.uint64()
        break
      }
      case 82:{
        m.blockedBy=r.string()
        break
      }
      case 88:{
        m.hidden=r.bool()
        break
      }
      case 98:{
        m.database=r.string()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  if(m.kind===undefined)
    throw missing("Activity.kind")
  if(m.state===undefined)
    throw missing("Activity.state")
  return m
}

export const CancelActivityRequestCodec: Codec<messages.CancelActivityRequest> = new Codec(CancelActivityRequest$encode, CancelActivityRequest$decode);
function CancelActivityRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.id)
    w.uint32(10).string(m.id)
  return w
}
function CancelActivityRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={id:""}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.id=r.string()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const CancelActivityResponseCodec: Codec<messages.CancelActivityResponse> = new Codec(CancelActivityResponse$encode, CancelActivityResponse$decode);
function CancelActivityResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.kind!==undefined)
    w.uint32(8).uint32(tags.ACTIVITY_KIND_VALUES.indexOf(m.kind))
  if(m.client)
    w.uint32(18).string(m.client)
  return w
}
function CancelActivityResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={kind:undefined,client:""}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.kind=tags.ACTIVITY_KIND_VALUES[r.uint64()]??unknownValue("ActivityKind")
        break
      }
      case 18:{
        m.client=r.string()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  if(m.kind===undefined)
    throw missing("CancelActivityResponse.kind")
  return m
}

export const BeginCheckRequestCodec: Codec<messages.BeginCheckRequest> = new Codec(BeginCheckRequest$encode, BeginCheckRequest$decode);
function BeginCheckRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.from)
    w.uint32(8).uint64(m.from)
  if(m.deep)
    w.uint32(16).bool(m.deep)
  return w
}
function BeginCheckRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={from:0,deep:false}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.from=r.uint64()
        break
      }
      case 16:{
        m.deep=r.bool()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const BeginCheckResponseCodec: Codec<messages.BeginCheckResponse> = new Codec(BeginCheckResponse$encode, BeginCheckResponse$decode);
function BeginCheckResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.index)
    w.uint32(8).uint64(m.index)
  if(m.term)
    w.uint32(16).uint64(m.term)
  return w
}
function BeginCheckResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={index:0,term:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.index=r.uint64()
        break
      }
      case 16:{
        m.term=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const CheckResultRequestCodec: Codec<messages.CheckResultRequest> = new Codec(CheckResultRequest$encode, CheckResultRequest$decode);
function CheckResultRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.index)
    w.uint32(8).uint64(m.index)
  if(m.term)
    w.uint32(16).uint64(m.term)
  return w
}
function CheckResultRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={index:0,term:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.index=r.uint64()
        break
      }
      case 16:{
        m.term=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const CheckResultResponseCodec: Codec<messages.CheckResultResponse> = new Codec(CheckResultResponse$encode, CheckResultResponse$decode);
function CheckResultResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.state!==undefined)
    w.uint32(8).uint32(tags.CHECK_RESULT_RESPONSE_STATE_VALUES.indexOf(m.state))
  if(m.reason)
    w.uint32(18).string(m.reason)
  if(m.table)
    w.uint32(26).string(m.table)
  if(m.rows)
    w.uint32(32).uint64(m.rows)
  if(m.filesLeft)
    w.uint32(40).uint64(m.filesLeft)
  if(m.tables!=null&&m.tables.length){
    for(var i=0;i<m.tables.length;++i)
      TableDigest$encode(m.tables[i],w.uint32(50).fork(),q+1).ldelim()
  }
  if(m.damage!=null&&m.damage.length){
    for(var i=0;i<m.damage.length;++i)
      w.uint32(58).string(m.damage[i])
  }
  if(m.unchecked!=null&&m.unchecked.length){
    for(var i=0;i<m.unchecked.length;++i)
      w.uint32(66).string(m.unchecked[i])
  }
  if(m.next!==undefined)
    w.uint32(72).uint64(m.next)
  return w
}
function CheckResultResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={state:undefined,reason:"",table:"",rows:0,filesLeft:0,tables:[],damage:[],unchecked:[],next:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.state=tags.CHECK_RESULT_RESPONSE_STATE_VALUES[r.uint64()]??unknownValue("CheckResultResponseState")
        break
      }
      case 18:{
        m.reason=r.string()
        break
      }
      case 26:{
        m.table=r.string()
        break
      }
      case 32:{
        m.rows=r.uint64()
        break
      }
      case 40:{
        m.filesLeft=r.uint64()
        break
      }
      case 50:{
        if(!(m.tables&&m.tables.length))
          m.tables=[]
        m.tables.push(TableDigest$decode(r,r.uint64(),undefined,n+1))
        break
      }
      case 58:{
        if(!(m.damage&&m.damage.length))
          m.damage=[]
        m.damage.push(r.string())
        break
      }
      case 66:{
        if(!(m.unchecked&&m.unchecked.length))
          m.unchecked=[]
        m.unchecked.push(r.string())
        break
      }
      case 72:{
        m.next=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  if(m.state===undefined)
    throw missing("CheckResultResponse.state")
  return m
}

export const TableDigestCodec: Codec<messages.TableDigest> = new Codec(TableDigest$encode, TableDigest$decode);
function TableDigest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.database)
    w.uint32(8).uint64(m.database)
  if(m.name)
    w.uint32(18).string(m.name)
  if(m.rows)
    w.uint32(24).uint64(m.rows)
  if(m.hash)
    w.uint32(34).string(m.hash)
  return w
}
function TableDigest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={database:0,name:"",rows:0,hash:""}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.database=r.uint64()
        break
      }
      case 18:{
        m.name=r.string()
        break
      }
      case 24:{
        m.rows=r.uint64()
        break
      }
      case 34:{
        m.hash=r.string()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ConnectionStateCodec: Codec<messages.WireConnectionState> = new Codec(ConnectionState$encode, ConnectionState$decode);
function ConnectionState$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.lastInsertRowid!==undefined)
    w.uint32(8).int64(m.lastInsertRowid)
  if(m.changes!==undefined)
    w.uint32(16).int64(m.changes)
  if(m.keys!=="default")
    w.uint32(24).uint32(tags.CONNECTION_STATE_KEYS_VALUES.indexOf(m.keys))
  if(m.legacyAlterTable!==undefined)
    w.uint32(32).bool(m.legacyAlterTable)
  return w
}
function ConnectionState$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={lastInsertRowid:undefined,changes:undefined,keys:"default",legacyAlterTable:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.lastInsertRowid=r.int64()
        break
      }
      case 16:{
        m.changes=r.int64()
        break
      }
      case 24:{
        m.keys=tags.CONNECTION_STATE_KEYS_VALUES[r.uint64()]??unknownValue("ConnectionStateKeys")
        break
      }
      case 32:{
        m.legacyAlterTable=r.bool()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const CatalogChangeCodec: Codec<messages.CatalogChange> = new Codec(CatalogChange$encode, CatalogChange$decode);
function CatalogChange$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.verb!=="create")
    w.uint32(8).uint32(tags.CATALOG_CHANGE_VERB_VALUES.indexOf(m.verb))
  if(m.name)
    w.uint32(18).string(m.name)
  if(m.staging!==undefined)
    w.uint32(82).string(m.staging)
  if(m.sha256!==undefined)
    w.uint32(90).string(m.sha256)
  if(m.move!==undefined)
    Move$encode(m.move,w.uint32(98).fork(),q+1).ldelim()
  if(m.placed!==undefined)
    w.uint32(104).bool(m.placed)
  if(m.identity!==undefined)
    w.uint32(114).string(m.identity)
  if(m.limits!==undefined)
    w.uint32(122).string(m.limits)
  if(m.untrusted!==undefined)
    w.uint32(128).bool(m.untrusted)
  if(m.bytes!==undefined)
    w.uint32(136).uint64(m.bytes)
  if(m.readOnly!==undefined)
    w.uint32(144).bool(m.readOnly)
  if(m.image!==undefined)
    Image$encode(m.image,w.uint32(154).fork(),q+1).ldelim()
  if(m.ignoresChecksums!==undefined)
    w.uint32(160).bool(m.ignoresChecksums)
  return w
}
function CatalogChange$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={verb:"create",name:"",staging:undefined,image:undefined,sha256:undefined,bytes:undefined,move:undefined,placed:undefined,identity:undefined,limits:undefined,untrusted:undefined,readOnly:undefined,ignoresChecksums:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.verb=tags.CATALOG_CHANGE_VERB_VALUES[r.uint64()]??unknownValue("CatalogChangeVerb")
        break
      }
      case 18:{
        m.name=r.string()
        break
      }
      case 82:{
        m.staging=r.string()
        break
      }
      case 154:{
        m.image=Image$decode(r,r.uint64(),undefined,n+1)
        break
      }
      case 90:{
        m.sha256=r.string()
        break
      }
      case 136:{
        m.bytes=r.uint64()
        break
      }
      case 98:{
        m.move=Move$decode(r,r.uint64(),undefined,n+1)
        break
      }
      case 104:{
        m.placed=r.bool()
        break
      }
      case 114:{
        m.identity=r.string()
        break
      }
      case 122:{
        m.limits=r.string()
        break
      }
      case 128:{
        m.untrusted=r.bool()
        break
      }
      case 144:{
        m.readOnly=r.bool()
        break
      }
      case 160:{
        m.ignoresChecksums=r.bool()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ImageCodec: Codec<messages.Image> = new Codec(Image$encode, Image$decode);
function Image$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.name)
    w.uint32(10).string(m.name)
  if(m.holders!=null&&m.holders.length){
    w.uint32(18).fork()
    for(var i=0;i<m.holders.length;++i)
      w.uint64(m.holders[i])
    w.ldelim()
  }
  if(m.pieces)
    w.uint32(24).uint32(m.pieces)
  if(m.sha256)
    w.uint32(34).string(m.sha256)
  if(m.versions)
    w.uint32(42).string(m.versions)
  return w
}
function Image$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={name:"",holders:[],pieces:0,sha256:"",versions:""}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.name=r.string()
        break
      }
      case 18:case 16:{
        if(!(m.holders&&m.holders.length))
          m.holders=[]
        if((t&7)===2){
          var c2=r.uint32()+r.pos
          if(c2>r.len)
            throw RangeError("index out of range")
          r.len=c2
          while(r.pos<c2)
            checkListLength(m.holders,1000,"Image.holders").push(r.uint64())
          if(r.pos!==c2)
            throw RangeError("index out of range")
          r.len=c
        }else
          checkListLength(m.holders,1000,"Image.holders").push(r.uint64())
        break
      }
      case 24:{
        m.pieces=r.uint32()
        break
      }
      case 34:{
        m.sha256=r.string()
        break
      }
      case 42:{
        m.versions=r.string()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const MoveCodec: Codec<messages.Move> = new Codec(Move$encode, Move$decode);
function Move$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.step!=="leave")
    w.uint32(8).uint32(tags.MOVE_STEP_VALUES.indexOf(m.step))
  if(m.ticket)
    w.uint32(18).string(m.ticket)
  if(m.secret!==undefined)
    w.uint32(26).string(m.secret)
  if(m.route!==undefined)
    MoveRoute$encode(m.route,w.uint32(34).fork(),q+1).ldelim()
  if(m.pauseMs!==undefined)
    w.uint32(40).uint32(m.pauseMs)
  if(m.tokens!=null&&m.tokens.length){
    for(var i=0;i<m.tokens.length;++i)
      MovedToken$encode(m.tokens[i],w.uint32(50).fork(),q+1).ldelim()
  }
  return w
}
function Move$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={step:"leave",ticket:"",secret:undefined,route:undefined,pauseMs:undefined,tokens:[]}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.step=tags.MOVE_STEP_VALUES[r.uint64()]??unknownValue("MoveStep")
        break
      }
      case 18:{
        m.ticket=r.string()
        break
      }
      case 26:{
        m.secret=r.string()
        break
      }
      case 34:{
        m.route=MoveRoute$decode(r,r.uint64(),undefined,n+1)
        break
      }
      case 40:{
        m.pauseMs=r.uint32()
        break
      }
      case 50:{
        if(!(m.tokens&&m.tokens.length))
          m.tokens=[]
        checkListLength(m.tokens,1000,"Move.tokens").push(MovedToken$decode(r,r.uint64(),undefined,n+1))
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const MoveRouteCodec: Codec<messages.MoveRoute> = new Codec(MoveRoute$encode, MoveRoute$decode);
function MoveRoute$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.source)
    w.uint32(10).string(m.source)
  if(m.cluster)
    w.uint32(18).string(m.cluster)
  if(m.shard)
    w.uint32(26).string(m.shard)
  if(m.endpoints)
    w.uint32(34).string(m.endpoints)
  return w
}
function MoveRoute$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={source:"",cluster:"",shard:"",endpoints:""}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.source=r.string()
        break
      }
      case 18:{
        m.cluster=r.string()
        break
      }
      case 26:{
        m.shard=r.string()
        break
      }
      case 34:{
        m.endpoints=r.string()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const MovedTokenCodec: Codec<messages.MovedToken> = new Codec(MovedToken$encode, MovedToken$decode);
function MovedToken$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.sha256)
    w.uint32(10).string(m.sha256)
  if(m.role)
    w.uint32(18).string(m.role)
  if(m.expiresMs)
    w.uint32(24).uint64(m.expiresMs)
  return w
}
function MovedToken$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={sha256:"",role:"",expiresMs:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.sha256=r.string()
        break
      }
      case 18:{
        m.role=r.string()
        break
      }
      case 24:{
        m.expiresMs=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const WriteOptionsCodec: Codec<messages.WriteOptions> = new Codec(WriteOptions$encode, WriteOptions$decode);
function WriteOptions$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.foreignKeys!==undefined)
    w.uint32(8).bool(m.foreignKeys)
  if(m.database!==undefined)
    w.uint32(18).string(m.database)
  if(m.longRunning!==undefined)
    w.uint32(32).bool(m.longRunning)
  if(m.outsideUtc!==undefined)
    w.uint32(40).bool(m.outsideUtc)
  return w
}
function WriteOptions$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={foreignKeys:undefined,database:undefined,longRunning:undefined,outsideUtc:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.foreignKeys=r.bool()
        break
      }
      case 18:{
        m.database=r.string()
        break
      }
      case 32:{
        m.longRunning=r.bool()
        break
      }
      case 40:{
        m.outsideUtc=r.bool()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ReplayCodec: Codec<messages.Replay> = new Codec(Replay$encode, Replay$decode);
function Replay$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.seed.length>0)
    w.uint32(18).bytes(m.seed)
  if(m.stepTimesMs!=null&&m.stepTimesMs.length){
    for(var i=0;i<m.stepTimesMs.length;++i)
      w.uint32(48).uint64(m.stepTimesMs[i])
  }
  if(m.stepRowids!=null&&m.stepRowids.length){
    for(var i=0;i<m.stepRowids.length;++i)
      w.uint32(56).uint64(m.stepRowids[i])
  }
  if(m.lockedAt!==undefined)
    LogPosition$encode(m.lockedAt,w.uint32(66).fork(),q+1).ldelim()
  return w
}
function Replay$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={seed:NO_BYTES,stepTimesMs:[],stepRowids:[],lockedAt:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 18:{
        m.seed=r.bytes()
        break
      }
      case 50:case 48:{
        if(!(m.stepTimesMs&&m.stepTimesMs.length))
          m.stepTimesMs=[]
        if((t&7)===2){
          var c2=r.uint32()+r.pos
          if(c2>r.len)
            throw RangeError("index out of range")
          r.len=c2
          while(r.pos<c2)
            checkListLength(m.stepTimesMs,1000000,"Replay.stepTimesMs").push(r.uint64())
          if(r.pos!==c2)
            throw RangeError("index out of range")
          r.len=c
        }else
          checkListLength(m.stepTimesMs,1000000,"Replay.stepTimesMs").push(r.uint64())
        break
      }
      case 58:case 56:{
        if(!(m.stepRowids&&m.stepRowids.length))
          m.stepRowids=[]
        if((t&7)===2){
          var c2=r.uint32()+r.pos
          if(c2>r.len)
            throw RangeError("index out of range")
          r.len=c2
          while(r.pos<c2)
            checkListLength(m.stepRowids,1000,"Replay.stepRowids").push(r.uint64())
          if(r.pos!==c2)
            throw RangeError("index out of range")
          r.len=c
        }else
          checkListLength(m.stepRowids,1000,"Replay.stepRowids").push(r.uint64())
        break
      }
      case 66:{
        m.lockedAt=LogPosition$decode(r,r.uint64(),undefined,n+1)
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const LogPositionCodec: Codec<messages.LogPosition> = new Codec(LogPosition$encode, LogPosition$decode);
function LogPosition$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.index)
    w.uint32(8).uint64(m.index)
  if(m.term)
    w.uint32(16).uint64(m.term)
  return w
}
function LogPosition$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={index:0,term:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.index=r.uint64()
        break
      }
      case 16:{
        m.term=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const StepContextCodec: Codec<messages.StepContext> = new Codec(StepContext$encode, StepContext$decode);
function StepContext$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.timeMs)
    w.uint32(8).uint64(m.timeMs)
  if(m.seed.length>0)
    w.uint32(18).bytes(m.seed)
  return w
}
function StepContext$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={timeMs:0,seed:NO_BYTES}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.timeMs=r.uint64()
        break
      }
      case 18:{
        m.seed=r.bytes()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ExecuteRequestCodec: Codec<messages.ExecuteRequest> = new Codec(ExecuteRequest$encode, ExecuteRequest$decode);
function ExecuteRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(true)
    w.uint32(10).bytes(m.batch)
  if(m.session)
    w.uint32(16).uint64(m.session)
  if(m.sequence)
    w.uint32(24).uint64(m.sequence)
  if(m.acknowledgedThrough)
    w.uint32(32).uint64(m.acknowledgedThrough)
  if(m.timeoutMs)
    w.uint32(40).uint32(m.timeoutMs)
  if(m.noForward)
    w.uint32(48).bool(m.noForward)
  if(m.resolveTransaction!==undefined)
    w.uint32(56).bool(m.resolveTransaction)
  if(m.writeOptions!==undefined)
    WriteOptions$encode(m.writeOptions,w.uint32(74).fork(),q+1).ldelim()
  if(m.follows!==undefined)
    w.uint32(80).uint64(m.follows)
  return w
}
function ExecuteRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={batch:NO_BYTES,session:0,sequence:0,acknowledgedThrough:0,timeoutMs:0,noForward:false,resolveTransaction:undefined,writeOptions:undefined,follows:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.batch=r.bytes()
        break
      }
      case 16:{
        m.session=r.uint64()
        break
      }
      case 24:{
        m.sequence=r.uint64()
        break
      }
      case 32:{
        m.acknowledgedThrough=r.uint64()
        break
      }
      case 40:{
        m.timeoutMs=r.uint32()
        break
      }
      case 48:{
        m.noForward=r.bool()
        break
      }
      case 56:{
        m.resolveTransaction=r.bool()
        break
      }
      case 74:{
        m.writeOptions=WriteOptions$decode(r,r.uint64(),undefined,n+1)
        break
      }
      case 80:{
        m.follows=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ExecuteResponseCodec: Codec<messages.ExecuteResponse> = new Codec(ExecuteResponse$encode, ExecuteResponse$decode);
function ExecuteResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(true)
    w.uint32(10).bytes(m.result)
  if(m.index)
    w.uint32(16).uint64(m.index)
  return w
}
function ExecuteResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={result:NO_BYTES,index:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.result=r.bytes()
        break
      }
      case 16:{
        m.index=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const OpenSessionRequestCodec: Codec<messages.OpenSessionRequest> = new Codec(OpenSessionRequest$encode, OpenSessionRequest$decode);
function OpenSessionRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.timeoutMs)
    w.uint32(8).uint32(m.timeoutMs)
  if(m.noForward)
    w.uint32(16).bool(m.noForward)
  if(m.writeOptions!==undefined)
    WriteOptions$encode(m.writeOptions,w.uint32(26).fork(),q+1).ldelim()
  return w
}
function OpenSessionRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={timeoutMs:0,noForward:false,writeOptions:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.timeoutMs=r.uint32()
        break
      }
      case 16:{
        m.noForward=r.bool()
        break
      }
      case 26:{
        m.writeOptions=WriteOptions$decode(r,r.uint64(),undefined,n+1)
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const OpenSessionResponseCodec: Codec<messages.OpenSessionResponse> = new Codec(OpenSessionResponse$encode, OpenSessionResponse$decode);
function OpenSessionResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.session)
    w.uint32(8).uint64(m.session)
  if(m.index)
    w.uint32(16).uint64(m.index)
  return w
}
function OpenSessionResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={session:0,index:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.session=r.uint64()
        break
      }
      case 16:{
        m.index=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const QueryRequestCodec: Codec<messages.QueryRequest> = new Codec(QueryRequest$encode, QueryRequest$decode);
function QueryRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.statement.length>0)
    w.uint32(10).bytes(m.statement)
  if(m.consistency!=="linearizable")
    w.uint32(16).uint32(tags.CONSISTENCY_VALUES.indexOf(m.consistency))
  if(m.atLeast)
    w.uint32(24).uint64(m.atLeast)
  if(m.maxStalenessMs)
    w.uint32(32).uint32(m.maxStalenessMs)
  if(m.timeoutMs)
    w.uint32(40).uint32(m.timeoutMs)
  if(m.window)
    w.uint32(48).uint32(m.window)
  if(m.maxWaitMs!==undefined)
    w.uint32(56).uint32(m.maxWaitMs)
  if(m.watch!==undefined)
    Watch$encode(m.watch,w.uint32(66).fork(),q+1).ldelim()
  if(m.database!==undefined)
    w.uint32(74).string(m.database)
  if(m.catalog!==undefined)
    CatalogQuery$encode(m.catalog,w.uint32(90).fork(),q+1).ldelim()
  if(m.lease!==undefined)
    w.uint32(96).uint64(m.lease)
  if(m.quorumTerm!==undefined)
    w.uint32(104).uint64(m.quorumTerm)
  if(m.quorumIndex!==undefined)
    w.uint32(112).uint64(m.quorumIndex)
  return w
}
function QueryRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={statement:NO_BYTES,consistency:"linearizable",atLeast:0,maxStalenessMs:0,timeoutMs:0,window:0,maxWaitMs:undefined,watch:undefined,database:undefined,catalog:undefined,lease:undefined,quorumTerm:undefined,quorumIndex:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.statement=r.bytes()
        break
      }
      case 16:{
        m.consistency=tags.CONSISTENCY_VALUES[r.uint64()]??unknownValue("Consistency")
        break
      }
      case 24:{
        m.atLeast=r.uint64()
        break
      }
      case 32:{
        m.maxStalenessMs=r.uint32()
        break
      }
      case 40:{
        m.timeoutMs=r.uint32()
        break
      }
      case 48:{
        m.window=r.uint32()
        break
      }
      case 56:{
        m.maxWaitMs=r.uint32()
        break
      }
      case 66:{
        m.watch=Watch$decode(r,r.uint64(),undefined,n+1)
        break
      }
      case 74:{
        m.database=r.string()
        break
      }
      case 90:{
        m.catalog=CatalogQuery$decode(r,r.uint64(),undefined,n+1)
        break
      }
      case 96:{
        m.lease=r.uint64()
        break
      }
      case 104:{
        m.quorumTerm=r.uint64()
        break
      }
      case 112:{
        m.quorumIndex=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ReadQuorumCodec: Codec<messages.ReadQuorum> = new Codec(ReadQuorum$encode, ReadQuorum$decode);
function ReadQuorum$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.cluster)
    w.uint32(10).string(m.cluster)
  if(m.leader)
    w.uint32(16).uint64(m.leader)
  if(m.term)
    w.uint32(24).uint64(m.term)
  if(m.index)
    w.uint32(32).uint64(m.index)
  if(m.voters!=null&&m.voters.length){
    w.uint32(42).fork()
    for(var i=0;i<m.voters.length;++i)
      w.uint64(m.voters[i])
    w.ldelim()
  }
  if(m.outgoing!=null&&m.outgoing.length){
    w.uint32(50).fork()
    for(var i=0;i<m.outgoing.length;++i)
      w.uint64(m.outgoing[i])
    w.ldelim()
  }
  return w
}
function ReadQuorum$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={cluster:"",leader:0,term:0,index:0,voters:[],outgoing:[]}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.cluster=r.string()
        break
      }
      case 16:{
        m.leader=r.uint64()
        break
      }
      case 24:{
        m.term=r.uint64()
        break
      }
      case 32:{
        m.index=r.uint64()
        break
      }
      case 42:case 40:{
        if(!(m.voters&&m.voters.length))
          m.voters=[]
        if((t&7)===2){
          var c2=r.uint32()+r.pos
          if(c2>r.len)
            throw RangeError("index out of range")
          r.len=c2
          while(r.pos<c2)
            m.voters.push(r.uint64())
          if(r.pos!==c2)
            throw RangeError("index out of range")
          r.len=c
        }else
          m.voters.push(r.uint64())
        break
      }
      case 50:case 48:{
        if(!(m.outgoing&&m.outgoing.length))
          m.outgoing=[]
        if((t&7)===2){
          var c2=r.uint32()+r.pos
          if(c2>r.len)
            throw RangeError("index out of range")
          r.len=c2
          while(r.pos<c2)
            m.outgoing.push(r.uint64())
          if(r.pos!==c2)
            throw RangeError("index out of range")
          r.len=c
        }else
          m.outgoing.push(r.uint64())
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const TermRequestCodec: Codec<messages.TermRequest> = new Codec(TermRequest$encode, TermRequest$decode);
function TermRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  return w
}
function TermRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const TermResponseCodec: Codec<messages.TermResponse> = new Codec(TermResponse$encode, TermResponse$decode);
function TermResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.cluster)
    w.uint32(10).string(m.cluster)
  if(m.node)
    w.uint32(16).uint64(m.node)
  if(m.term)
    w.uint32(24).uint64(m.term)
  return w
}
function TermResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={cluster:"",node:0,term:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.cluster=r.string()
        break
      }
      case 16:{
        m.node=r.uint64()
        break
      }
      case 24:{
        m.term=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const CatalogQueryCodec: Codec<messages.CatalogQuery> = new Codec(CatalogQuery$encode, CatalogQuery$decode);
function CatalogQuery$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.subject!=="names")
    w.uint32(8).uint32(tags.CATALOG_QUERY_SUBJECT_VALUES.indexOf(m.subject))
  if(m.name!==undefined)
    w.uint32(18).string(m.name)
  if(m.prefix!==undefined)
    w.uint32(26).string(m.prefix)
  if(m.sinceMs!==undefined)
    w.uint32(32).uint64(m.sinceMs)
  return w
}
function CatalogQuery$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={subject:"names",name:undefined,prefix:undefined,sinceMs:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.subject=tags.CATALOG_QUERY_SUBJECT_VALUES[r.uint64()]??unknownValue("CatalogQuerySubject")
        break
      }
      case 18:{
        m.name=r.string()
        break
      }
      case 26:{
        m.prefix=r.string()
        break
      }
      case 32:{
        m.sinceMs=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const WatchCodec: Codec<messages.Watch> = new Codec(Watch$encode, Watch$decode);
function Watch$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.tables!=null&&m.tables.length){
    for(var i=0;i<m.tables.length;++i)
      w.uint32(10).string(m.tables[i])
  }
  if(m.after)
    w.uint32(16).uint64(m.after)
  if(m.allDatabases!==undefined)
    w.uint32(24).bool(m.allDatabases)
  return w
}
function Watch$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={tables:[],after:0,allDatabases:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        if(!(m.tables&&m.tables.length))
          m.tables=[]
        checkListLength(m.tables,10000,"Watch.tables").push(r.string())
        break
      }
      case 16:{
        m.after=r.uint64()
        break
      }
      case 24:{
        m.allDatabases=r.bool()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const QueryResponseCodec: Codec<messages.QueryResponse> = new Codec(QueryResponse$encode, QueryResponse$decode);
function QueryResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(true)
    w.uint32(10).bytes(m.chunk)
  if(m.done)
    w.uint32(16).bool(m.done)
  if(m.node)
    w.uint32(24).uint64(m.node)
  if(m.index)
    w.uint32(32).uint64(m.index)
  if(m.lagMs)
    w.uint32(40).uint64(m.lagMs)
  if(m.lease!==undefined)
    w.uint32(48).uint64(m.lease)
  if(m.quorum!==undefined)
    ReadQuorum$encode(m.quorum,w.uint32(58).fork(),q+1).ldelim()
  return w
}
function QueryResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={chunk:NO_BYTES,done:false,node:0,index:0,lagMs:0,lease:undefined,quorum:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.chunk=r.bytes()
        break
      }
      case 16:{
        m.done=r.bool()
        break
      }
      case 24:{
        m.node=r.uint64()
        break
      }
      case 32:{
        m.index=r.uint64()
        break
      }
      case 40:{
        m.lagMs=r.uint64()
        break
      }
      case 48:{
        m.lease=r.uint64()
        break
      }
      case 58:{
        m.quorum=ReadQuorum$decode(r,r.uint64(),undefined,n+1)
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const RequestCodec: Codec<messages.Request> = new Codec(Request$encode, Request$decode);
function Request$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.id)
    w.uint32(8).uint32(m.id)
  if(m.body.kind==="execute")
    ExecuteRequest$encode(m.body,w.uint32(18).fork(m.body.batch.length),q+1).ldelim()
  if(m.body.kind==="query")
    QueryRequest$encode(m.body,w.uint32(26).fork(m.body.statement.length),q+1).ldelim()
  if(m.body.kind==="openSession")
    OpenSessionRequest$encode(m.body,w.uint32(34).fork(),q+1).ldelim()
  if(m.body.kind==="fetch")
    FetchRequest$encode(m.body,w.uint32(42).fork(),q+1).ldelim()
  if(m.body.kind==="cancel")
    CancelRequest$encode(m.body,w.uint32(50).fork(),q+1).ldelim()
  if(m.body.kind==="begin")
    BeginRequest$encode(m.body,w.uint32(58).fork(m.body.batch.length),q+1).ldelim()
  if(m.body.kind==="step")
    StepRequest$encode(m.body,w.uint32(66).fork(m.body.batch.length),q+1).ldelim()
  if(m.clientAddress!==undefined)
    w.uint32(74).string(m.clientAddress)
  if(m.body.kind==="term")
    TermRequest$encode(m.body,w.uint32(82).fork(),q+1).ldelim()
  return w
}
function Request$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={id:0,body:undefined,clientAddress:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.id=r.uint32()
        break
      }
      case 18:{
        m.body=ExecuteRequest$decode(r,r.uint64(),undefined,n+1)
        m.body.kind="execute"
        break
      }
      case 26:{
        m.body=QueryRequest$decode(r,r.uint64(),undefined,n+1)
        m.body.kind="query"
        break
      }
      case 34:{
        m.body=OpenSessionRequest$decode(r,r.uint64(),undefined,n+1)
        m.body.kind="openSession"
        break
      }
      case 42:{
        m.body=FetchRequest$decode(r,r.uint64(),undefined,n+1)
        m.body.kind="fetch"
        break
      }
      case 50:{
        m.body=CancelRequest$decode(r,r.uint64(),undefined,n+1)
        m.body.kind="cancel"
        break
      }
      case 58:{
        m.body=BeginRequest$decode(r,r.uint64(),undefined,n+1)
        m.body.kind="begin"
        break
      }
      case 66:{
        m.body=StepRequest$decode(r,r.uint64(),undefined,n+1)
        m.body.kind="step"
        break
      }
      case 82:{
        m.body=TermRequest$decode(r,r.uint64(),undefined,n+1)
        m.body.kind="term"
        break
      }
      case 74:{
        m.clientAddress=r.string()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  if(m.body===undefined)
    throw missing("Request.body")
  return m
}

export const FetchRequestCodec: Codec<messages.FetchRequest> = new Codec(FetchRequest$encode, FetchRequest$decode);
function FetchRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.chunks)
    w.uint32(8).uint32(m.chunks)
  return w
}
function FetchRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={chunks:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.chunks=r.uint32()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const CancelRequestCodec: Codec<messages.CancelRequest> = new Codec(CancelRequest$encode, CancelRequest$decode);
function CancelRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  return w
}
function CancelRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const BeginRequestCodec: Codec<messages.BeginRequest> = new Codec(BeginRequest$encode, BeginRequest$decode);
function BeginRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.session)
    w.uint32(8).uint64(m.session)
  if(m.sequence)
    w.uint32(16).uint64(m.sequence)
  if(m.acknowledgedThrough)
    w.uint32(24).uint64(m.acknowledgedThrough)
  if(m.timeoutMs)
    w.uint32(32).uint32(m.timeoutMs)
  if(m.idleMs)
    w.uint32(40).uint32(m.idleMs)
  if(m.totalMs)
    w.uint32(48).uint32(m.totalMs)
  if(m.readOnly)
    w.uint32(56).bool(m.readOnly)
  if(m.consistency!=="linearizable")
    w.uint32(64).uint32(tags.CONSISTENCY_VALUES.indexOf(m.consistency))
  if(m.atLeast)
    w.uint32(72).uint64(m.atLeast)
  if(m.maxStalenessMs)
    w.uint32(80).uint32(m.maxStalenessMs)
  if(m.writeOptions!==undefined)
    WriteOptions$encode(m.writeOptions,w.uint32(90).fork(),q+1).ldelim()
  if(m.batch.length>0)
    w.uint32(98).bytes(m.batch)
  if(m.follows!==undefined)
    w.uint32(104).uint64(m.follows)
  if(m.locksRows!==undefined)
    w.uint32(112).bool(m.locksRows)
  return w
}
function BeginRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={session:0,sequence:0,acknowledgedThrough:0,timeoutMs:0,idleMs:0,totalMs:0,readOnly:false,consistency:"linearizable",atLeast:0,maxStalenessMs:0,writeOptions:undefined,batch:NO_BYTES,follows:undefined,locksRows:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.session=r.uint64()
        break
      }
      case 16:{
        m.sequence=r.uint64()
        break
      }
      case 24:{
        m.acknowledgedThrough=r.uint64()
        break
      }
      case 32:{
        m.timeoutMs=r.uint32()
        break
      }
      case 40:{
        m.idleMs=r.uint32()
        break
      }
      case 48:{
        m.totalMs=r.uint32()
        break
      }
      case 56:{
        m.readOnly=r.bool()
        break
      }
      case 64:{
        m.consistency=tags.CONSISTENCY_VALUES[r.uint64()]??unknownValue("Consistency")
        break
      }
      case 72:{
        m.atLeast=r.uint64()
        break
      }
      case 80:{
        m.maxStalenessMs=r.uint32()
        break
      }
      case 90:{
        m.writeOptions=WriteOptions$decode(r,r.uint64(),undefined,n+1)
        break
      }
      case 98:{
        m.batch=r.bytes()
        break
      }
      case 104:{
        m.follows=r.uint64()
        break
      }
      case 112:{
        m.locksRows=r.bool()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const BeginResponseCodec: Codec<messages.BeginResponse> = new Codec(BeginResponse$encode, BeginResponse$decode);
function BeginResponse$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.node)
    w.uint32(8).uint64(m.node)
  if(m.index)
    w.uint32(16).uint64(m.index)
  if(m.lagMs)
    w.uint32(24).uint64(m.lagMs)
  if(m.result.length>0)
    w.uint32(34).bytes(m.result)
  if(m.lockedAt!==undefined)
    LogPosition$encode(m.lockedAt,w.uint32(42).fork(),q+1).ldelim()
  return w
}
function BeginResponse$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={node:0,index:0,lagMs:0,result:NO_BYTES,lockedAt:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.node=r.uint64()
        break
      }
      case 16:{
        m.index=r.uint64()
        break
      }
      case 24:{
        m.lagMs=r.uint64()
        break
      }
      case 34:{
        m.result=r.bytes()
        break
      }
      case 42:{
        m.lockedAt=LogPosition$decode(r,r.uint64(),undefined,n+1)
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const StepRequestCodec: Codec<messages.StepRequest> = new Codec(StepRequest$encode, StepRequest$decode);
function StepRequest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.transaction)
    w.uint32(8).uint32(m.transaction)
  if(m.step!=="run")
    w.uint32(16).uint32(tags.STEP_KIND_VALUES.indexOf(m.step))
  if(m.batch.length>0)
    w.uint32(26).bytes(m.batch)
  if(m.timeoutMs)
    w.uint32(32).uint32(m.timeoutMs)
  return w
}
function StepRequest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={transaction:0,step:"run",batch:NO_BYTES,timeoutMs:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.transaction=r.uint32()
        break
      }
      case 16:{
        m.step=tags.STEP_KIND_VALUES[r.uint64()]??unknownValue("StepKind")
        break
      }
      case 26:{
        m.batch=r.bytes()
        break
      }
      case 32:{
        m.timeoutMs=r.uint32()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ResponseCodec: Codec<messages.Response> = new Codec(Response$encode, Response$decode);
function Response$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.id)
    w.uint32(8).uint32(m.id)
  if(m.body.kind==="execute")
    ExecuteResponse$encode(m.body,w.uint32(18).fork(m.body.result.length),q+1).ldelim()
  if(m.body.kind==="query")
    QueryResponse$encode(m.body,w.uint32(26).fork(m.body.chunk.length),q+1).ldelim()
  if(m.body.kind==="openSession")
    OpenSessionResponse$encode(m.body,w.uint32(34).fork(),q+1).ldelim()
  if(m.body.kind==="failure")
    w.uint32(42).bytes(m.body.failure)
  if(m.body.kind==="begin")
    BeginResponse$encode(m.body,w.uint32(50).fork(m.body.result.length),q+1).ldelim()
  if(m.body.kind==="term")
    TermResponse$encode(m.body,w.uint32(58).fork(),q+1).ldelim()
  return w
}
function Response$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={id:0,body:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.id=r.uint32()
        break
      }
      case 18:{
        m.body=ExecuteResponse$decode(r,r.uint64(),undefined,n+1)
        m.body.kind="execute"
        break
      }
      case 26:{
        m.body=QueryResponse$decode(r,r.uint64(),undefined,n+1)
        m.body.kind="query"
        break
      }
      case 34:{
        m.body=OpenSessionResponse$decode(r,r.uint64(),undefined,n+1)
        m.body.kind="openSession"
        break
      }
      case 42:{
        m.body={kind:"failure",failure:r.bytes()}
        break
      }
      case 50:{
        m.body=BeginResponse$decode(r,r.uint64(),undefined,n+1)
        m.body.kind="begin"
        break
      }
      case 58:{
        m.body=TermResponse$decode(r,r.uint64(),undefined,n+1)
        m.body.kind="term"
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  if(m.body===undefined)
    throw missing("Response.body")
  return m
}

export const ClientFrameCodec: Codec<messages.ClientFrame> = new Codec(ClientFrame$encode, ClientFrame$decode);
function ClientFrame$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.requests!=null&&m.requests.length){
    for(var i=0;i<m.requests.length;++i)
      Request$encode(m.requests[i],w.uint32(10).fork(),q+1).ldelim()
  }
  return w
}
function ClientFrame$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={requests:[]}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        if(!(m.requests&&m.requests.length))
          m.requests=[]
        checkListLength(m.requests,100000,"ClientFrame.requests").push(Request$decode(r,r.uint64(),undefined,n+1))
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ServerFrameCodec: Codec<messages.ServerFrame> = new Codec(ServerFrame$encode, ServerFrame$decode);
function ServerFrame$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.responses!=null&&m.responses.length){
    for(var i=0;i<m.responses.length;++i)
      Response$encode(m.responses[i],w.uint32(10).fork(),q+1).ldelim()
  }
  return w
}
function ServerFrame$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={responses:[]}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        if(!(m.responses&&m.responses.length))
          m.responses=[]
        m.responses.push(Response$decode(r,r.uint64(),undefined,n+1))
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const FailureCodec: Codec<messages.WireFailure> = new Codec(Failure$encode, Failure$decode);
function Failure$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.code)
    w.uint32(10).string(m.code)
  if(m.message)
    w.uint32(18).string(m.message)
  if(m.outcome!=="notApplied")
    w.uint32(24).uint32(tags.OUTCOME_VALUES.indexOf(m.outcome))
  if(m.statementIndex)
    w.uint32(32).uint32(m.statementIndex)
  if(m.facts!=null&&Object.hasOwnProperty.call(m,"facts")){
    for(var ks=Object.keys(m.facts),i=0;i<ks.length;++i){
      w.uint32(42).fork().uint32(10).string(ks[i])
      .uint32(18).string(m.facts[ks[i]]).ldelim()
    }
  }
  return w
}
function Failure$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m,k,value
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={code:"",message:"",outcome:"notApplied",statementIndex:0,facts:{}}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.code=r.string()
        break
      }
      case 18:{
        m.message=r.string()
        break
      }
      case 24:{
        m.outcome=tags.OUTCOME_VALUES[r.uint64()]??"unknown"
        break
      }
      case 32:{
        m.statementIndex=r.uint32()
        break
      }
      case 42:{
        if(m.facts===util.emptyObject)
          m.facts={}
        var c2=r.uint32()+r.pos
        if(c2>r.len)
          throw RangeError("index out of range")
        r.len=c2
        k=""
        value=""
        while(r.pos<c2){
          var tag2=r.uint32()
          switch(tag2>>>3){
            case 1: k=r.string(); break
            case 2:
            value=r.string()
            break
            default:
            r.skipType(tag2&7,n)
            break
          }
        }
        if(r.pos!==c2)
          throw RangeError("index out of range")
        r.len=c
        if(k==="__proto__")
          util.makeProp(m.facts,k)
        m.facts[k]=value
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const CommandCodec: Codec<messages.Command> = new Codec(Command$encode, Command$decode);
function Command$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.version!==undefined)
    w.uint32(8).uint32(m.version)
  if(m.timeMs)
    w.uint32(16).uint64(m.timeMs)
  if(m.seed.length>0)
    w.uint32(26).bytes(m.seed)
  if(m.session)
    w.uint32(40).uint64(m.session)
  if(m.sequence)
    w.uint32(48).uint64(m.sequence)
  if(m.acknowledgedThrough)
    w.uint32(56).uint64(m.acknowledgedThrough)
  if(m.digest)
    w.uint32(69).fixed32(m.digest)
  if(m.user)
    w.uint32(74).string(m.user)
  if(m.writeOptions!==undefined)
    WriteOptions$encode(m.writeOptions,w.uint32(82).fork(),q+1).ldelim()
  if(m.action.kind==="batch")
    BatchAction$encode(m.action,w.uint32(90).fork(m.action.batch.length),q+1).ldelim()
  if(m.action.kind==="openSession")
    OpenSessionAction$encode(m.action,w.uint32(98).fork(),q+1).ldelim()
  if(m.action.kind==="resolveTransaction")
    ResolveTransactionAction$encode(m.action,w.uint32(106).fork(),q+1).ldelim()
  if(m.action.kind==="transaction")
    TransactionAction$encode(m.action,w.uint32(114).fork(m.action.result.length),q+1).ldelim()
  if(m.action.kind==="setting")
    Setting$encode(m.action.setting,w.uint32(122).fork(),q+1).ldelim()
  if(m.action.kind==="verdict")
    LoggedVerdict$encode(m.action.verdict,w.uint32(130).fork(),q+1).ldelim()
  if(m.action.kind==="content")
    LoggedContent$encode(m.action.content,w.uint32(138).fork(),q+1).ldelim()
  if(m.commitMs!==undefined)
    w.uint32(144).uint64(m.commitMs)
  if(m.engine!==undefined)
    w.uint32(154).string(m.engine)
  if(m.database!==undefined)
    w.uint32(160).uint64(m.database)
  if(m.action.kind==="catalog")
    CatalogAction$encode(m.action,w.uint32(170).fork(),q+1).ldelim()
  if(m.runMs!==undefined)
    w.uint32(176).uint32(m.runMs)
  if(m.untrusted!==undefined)
    w.uint32(184).bool(m.untrusted)
  if(m.action.kind==="part")
    PartAction$encode(m.action,w.uint32(210).fork(m.action.transaction.length),q+1).ldelim()
  return w
}
function Command$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={version:undefined,timeMs:0,seed:NO_BYTES,session:0,sequence:0,acknowledgedThrough:0,digest:0,user:"",writeOptions:undefined,commitMs:undefined,engine:undefined,database:undefined,runMs:undefined,untrusted:undefined,action:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.version=r.uint32()
        break
      }
      case 16:{
        m.timeMs=r.uint64()
        break
      }
      case 26:{
        m.seed=r.bytes()
        break
      }
      case 40:{
        m.session=r.uint64()
        break
      }
      case 48:{
        m.sequence=r.uint64()
        break
      }
      case 56:{
        m.acknowledgedThrough=r.uint64()
        break
      }
      case 69:{
        m.digest=r.fixed32()
        break
      }
      case 74:{
        m.user=r.string()
        break
      }
      case 82:{
        m.writeOptions=WriteOptions$decode(r,r.uint64(),undefined,n+1)
        break
      }
      case 144:{
        m.commitMs=r.uint64()
        break
      }
      case 154:{
        m.engine=r.string()
        break
      }
      case 160:{
        m.database=r.uint64()
        break
      }
      case 176:{
        m.runMs=r.uint32()
        break
      }
      case 184:{
        m.untrusted=r.bool()
        break
      }
      case 90:{
        m.action=BatchAction$decode(r,r.uint64(),undefined,n+1)
        m.action.kind="batch"
        break
      }
      case 98:{
        m.action=OpenSessionAction$decode(r,r.uint64(),undefined,n+1)
        m.action.kind="openSession"
        break
      }
      case 106:{
        m.action=ResolveTransactionAction$decode(r,r.uint64(),undefined,n+1)
        m.action.kind="resolveTransaction"
        break
      }
      case 114:{
        m.action=TransactionAction$decode(r,r.uint64(),undefined,n+1)
        m.action.kind="transaction"
        break
      }
      case 122:{
        m.action={kind:"setting",setting:Setting$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      case 130:{
        m.action={kind:"verdict",verdict:LoggedVerdict$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      case 138:{
        m.action={kind:"content",content:LoggedContent$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      case 170:{
        m.action=CatalogAction$decode(r,r.uint64(),undefined,n+1)
        m.action.kind="catalog"
        break
      }
      case 210:{
        m.action=PartAction$decode(r,r.uint64(),undefined,n+1)
        m.action.kind="part"
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  if(m.action===undefined)
    throw missing("Command.action")
  return m
}

export const WriteContextCodec: Codec<messages.WriteContext> = new Codec(WriteContext$encode, WriteContext$decode);
function WriteContext$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.timeMs)
    w.uint32(8).uint64(m.timeMs)
  if(m.seed.length>0)
    w.uint32(18).bytes(m.seed)
  if(m.session)
    w.uint32(32).uint64(m.session)
  if(m.sequence)
    w.uint32(40).uint64(m.sequence)
  if(m.acknowledgedThrough)
    w.uint32(48).uint64(m.acknowledgedThrough)
  if(m.user)
    w.uint32(58).string(m.user)
  if(m.writeOptions!==undefined)
    WriteOptions$encode(m.writeOptions,w.uint32(66).fork(),q+1).ldelim()
  if(m.token!==undefined)
    w.uint32(74).string(m.token)
  if(m.follows!==undefined)
    w.uint32(80).uint64(m.follows)
  if(m.lockOwner!==undefined)
    w.uint32(88).uint64(m.lockOwner)
  return w
}
function WriteContext$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={timeMs:0,seed:NO_BYTES,session:0,sequence:0,acknowledgedThrough:0,user:"",writeOptions:undefined,token:undefined,follows:undefined,lockOwner:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.timeMs=r.uint64()
        break
      }
      case 18:{
        m.seed=r.bytes()
        break
      }
      case 32:{
        m.session=r.uint64()
        break
      }
      case 40:{
        m.sequence=r.uint64()
        break
      }
      case 48:{
        m.acknowledgedThrough=r.uint64()
        break
      }
      case 58:{
        m.user=r.string()
        break
      }
      case 66:{
        m.writeOptions=WriteOptions$decode(r,r.uint64(),undefined,n+1)
        break
      }
      case 74:{
        m.token=r.string()
        break
      }
      case 80:{
        m.follows=r.uint64()
        break
      }
      case 88:{
        m.lockOwner=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const BatchActionCodec: Codec<messages.BatchAction> = new Codec(BatchAction$encode, BatchAction$decode);
function BatchAction$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(true)
    w.uint32(10).bytes(m.batch)
  if(m.failed!=null&&m.failed.length){
    for(var i=0;i<m.failed.length;++i)
      FailedStatement$encode(m.failed[i],w.uint32(18).fork(),q+1).ldelim()
  }
  if(m.changes!==undefined)
    w.uint32(24).uint64(m.changes)
  return w
}
function BatchAction$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={batch:NO_BYTES,failed:[],changes:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.batch=r.bytes()
        break
      }
      case 18:{
        if(!(m.failed&&m.failed.length))
          m.failed=[]
        m.failed.push(FailedStatement$decode(r,r.uint64(),undefined,n+1))
        break
      }
      case 24:{
        m.changes=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const CatalogActionCodec: Codec<messages.CatalogAction> = new Codec(CatalogAction$encode, CatalogAction$decode);
function CatalogAction$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.change!==undefined)
    CatalogChange$encode(m.change,w.uint32(10).fork(),q+1).ldelim()
  if(m.id)
    w.uint32(16).uint64(m.id)
  if(m.rebuiltIndex!==undefined)
    w.uint32(24).uint64(m.rebuiltIndex)
  return w
}
function CatalogAction$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={change:undefined,id:0,rebuiltIndex:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.change=CatalogChange$decode(r,r.uint64(),undefined,n+1)
        break
      }
      case 16:{
        m.id=r.uint64()
        break
      }
      case 24:{
        m.rebuiltIndex=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const OpenSessionActionCodec: Codec<messages.OpenSessionAction> = new Codec(OpenSessionAction$encode, OpenSessionAction$decode);
function OpenSessionAction$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  return w
}
function OpenSessionAction$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ResolveTransactionActionCodec: Codec<messages.ResolveTransactionAction> = new Codec(ResolveTransactionAction$encode, ResolveTransactionAction$decode);
function ResolveTransactionAction$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  return w
}
function ResolveTransactionAction$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const SettingCodec: Codec<messages.Setting> = new Codec(Setting$encode, Setting$decode);
function Setting$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.name)
    w.uint32(10).string(m.name)
  if(m.value)
    w.uint32(18).string(m.value)
  if(m.isDated!==undefined)
    w.uint32(24).bool(m.isDated)
  return w
}
function Setting$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={name:"",value:"",isDated:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.name=r.string()
        break
      }
      case 18:{
        m.value=r.string()
        break
      }
      case 24:{
        m.isDated=r.bool()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const LoggedContentCodec: Codec<messages.LoggedContent> = new Codec(LoggedContent$encode, LoggedContent$decode);
function LoggedContent$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.index)
    w.uint32(8).uint64(m.index)
  if(m.digest)
    w.uint32(18).string(m.digest)
  if(m.from!==undefined)
    w.uint32(24).uint64(m.from)
  if(m.deep!==undefined)
    w.uint32(32).bool(m.deep)
  if(m.isRequested!==undefined)
    w.uint32(40).bool(m.isRequested)
  return w
}
function LoggedContent$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={index:0,digest:"",from:undefined,deep:undefined,isRequested:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.index=r.uint64()
        break
      }
      case 18:{
        m.digest=r.string()
        break
      }
      case 24:{
        m.from=r.uint64()
        break
      }
      case 32:{
        m.deep=r.bool()
        break
      }
      case 40:{
        m.isRequested=r.bool()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const LoggedVerdictCodec: Codec<messages.LoggedVerdict> = new Codec(LoggedVerdict$encode, LoggedVerdict$decode);
function LoggedVerdict$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.index)
    w.uint32(8).uint64(m.index)
  if(m.digest)
    w.uint32(21).fixed32(m.digest)
  if(m.detail)
    w.uint32(26).string(m.detail)
  return w
}
function LoggedVerdict$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={index:0,digest:0,detail:""}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.index=r.uint64()
        break
      }
      case 21:{
        m.digest=r.fixed32()
        break
      }
      case 26:{
        m.detail=r.string()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const TransactionActionCodec: Codec<messages.TransactionAction> = new Codec(TransactionAction$encode, TransactionAction$decode);
function TransactionAction$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.steps!=null&&m.steps.length){
    for(var i=0;i<m.steps.length;++i)
      LoggedStep$encode(m.steps[i],w.uint32(10).fork(m.steps[i].batch.length),q+1).ldelim()
  }
  if(m.nowMs)
    w.uint32(16).uint64(m.nowMs)
  if(true)
    w.uint32(26).bytes(m.result)
  if(m.procedure!==undefined)
    w.uint32(34).string(m.procedure)
  if(m.parts!==undefined)
    w.uint32(40).uint32(m.parts)
  return w
}
function TransactionAction$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={steps:[],nowMs:0,result:NO_BYTES,procedure:undefined,parts:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        if(!(m.steps&&m.steps.length))
          m.steps=[]
        m.steps.push(LoggedStep$decode(r,r.uint64(),undefined,n+1))
        break
      }
      case 16:{
        m.nowMs=r.uint64()
        break
      }
      case 26:{
        m.result=r.bytes()
        break
      }
      case 34:{
        m.procedure=r.string()
        break
      }
      case 40:{
        m.parts=r.uint32()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const PartActionCodec: Codec<messages.PartAction> = new Codec(PartAction$encode, PartAction$decode);
function PartAction$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(true)
    w.uint32(10).bytes(m.transaction)
  return w
}
function PartAction$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={transaction:NO_BYTES}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.transaction=r.bytes()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const LoggedStepCodec: Codec<messages.LoggedStep> = new Codec(LoggedStep$encode, LoggedStep$decode);
function LoggedStep$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.kind!=="run")
    w.uint32(8).uint32(tags.INNER_STEP_KIND_VALUES.indexOf(m.kind))
  if(m.batch.length>0)
    w.uint32(18).bytes(m.batch)
  if(m.statement)
    w.uint32(24).uint32(m.statement)
  if(m.failed)
    w.uint32(34).string(m.failed)
  if(m.timeMs)
    w.uint32(40).uint64(m.timeMs)
  if(m.values!==undefined)
    ValuesAfterError$encode(m.values,w.uint32(50).fork(),q+1).ldelim()
  if(m.changes!==undefined)
    w.uint32(56).uint64(m.changes)
  return w
}
function LoggedStep$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={kind:"run",batch:NO_BYTES,statement:0,failed:"",timeMs:0,values:undefined,changes:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.kind=tags.INNER_STEP_KIND_VALUES[r.uint64()]??unknownValue("InnerStepKind")
        break
      }
      case 18:{
        m.batch=r.bytes()
        break
      }
      case 24:{
        m.statement=r.uint32()
        break
      }
      case 34:{
        m.failed=r.string()
        break
      }
      case 40:{
        m.timeMs=r.uint64()
        break
      }
      case 50:{
        m.values=ValuesAfterError$decode(r,r.uint64(),undefined,n+1)
        break
      }
      case 56:{
        m.changes=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ValuesAfterErrorCodec: Codec<messages.ValuesAfterError> = new Codec(ValuesAfterError$encode, ValuesAfterError$decode);
function ValuesAfterError$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.lastInsertRowid!==undefined)
    w.uint32(8).int64(m.lastInsertRowid)
  if(m.changes!==undefined)
    w.uint32(16).uint64(m.changes)
  return w
}
function ValuesAfterError$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={lastInsertRowid:undefined,changes:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.lastInsertRowid=r.int64()
        break
      }
      case 16:{
        m.changes=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const FailedStatementCodec: Codec<messages.FailedStatement> = new Codec(FailedStatement$encode, FailedStatement$decode);
function FailedStatement$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.index)
    w.uint32(8).uint32(m.index)
  if(m.code)
    w.uint32(18).string(m.code)
  if(m.message)
    w.uint32(26).string(m.message)
  if(m.savepoint)
    w.uint32(32).bool(m.savepoint)
  if(m.values!==undefined)
    ValuesAfterError$encode(m.values,w.uint32(42).fork(),q+1).ldelim()
  return w
}
function FailedStatement$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={index:0,code:"",message:"",savepoint:false,values:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.index=r.uint32()
        break
      }
      case 18:{
        m.code=r.string()
        break
      }
      case 26:{
        m.message=r.string()
        break
      }
      case 32:{
        m.savepoint=r.bool()
        break
      }
      case 42:{
        m.values=ValuesAfterError$decode(r,r.uint64(),undefined,n+1)
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const PeerFrameCodec: Codec<messages.PeerFrame> = new Codec(PeerFrame$encode, PeerFrame$decode);
function PeerFrame$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.body.kind==="hello")
    Hello$encode(m.body.hello,w.uint32(10).fork(),q+1).ldelim()
  if(m.body.kind==="raft")
    RaftMessages$encode(m.body.raft,w.uint32(18).fork(),q+1).ldelim()
  if(m.body.kind==="goodbye")
    Goodbye$encode(m.body.goodbye,w.uint32(26).fork(),q+1).ldelim()
  if(m.body.kind==="form")
    Form$encode(m.body.form,w.uint32(34).fork(),q+1).ldelim()
  if(m.body.kind==="formResult")
    FormResult$encode(m.body.formResult,w.uint32(42).fork(),q+1).ldelim()
  if(m.body.kind==="ping")
    Ping$encode(m.body.ping,w.uint32(50).fork(),q+1).ldelim()
  if(m.body.kind==="finding")
    Finding$encode(m.body.finding,w.uint32(58).fork(),q+1).ldelim()
  if(m.body.kind==="taken")
    Taken$encode(m.body.taken,w.uint32(66).fork(),q+1).ldelim()
  if(m.body.kind==="refused")
    Refused$encode(m.body.refused,w.uint32(74).fork(),q+1).ldelim()
  if(m.body.kind==="contentReport")
    ContentReport$encode(m.body.contentReport,w.uint32(82).fork(),q+1).ldelim()
  return w
}
function PeerFrame$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={body:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.body={kind:"hello",hello:Hello$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      case 18:{
        m.body={kind:"raft",raft:RaftMessages$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      case 26:{
        m.body={kind:"goodbye",goodbye:Goodbye$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      case 34:{
        m.body={kind:"form",form:Form$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      case 42:{
        m.body={kind:"formResult",formResult:FormResult$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      case 50:{
        m.body={kind:"ping",ping:Ping$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      case 58:{
        m.body={kind:"finding",finding:Finding$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      case 66:{
        m.body={kind:"taken",taken:Taken$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      case 74:{
        m.body={kind:"refused",refused:Refused$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      case 82:{
        m.body={kind:"contentReport",contentReport:ContentReport$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  if(m.body===undefined)
    throw missing("PeerFrame.body")
  return m
}

export const HelloCodec: Codec<messages.Hello> = new Codec(Hello$encode, Hello$decode);
function Hello$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.version)
    w.uint32(8).uint32(m.version)
  if(m.id)
    w.uint32(16).uint64(m.id)
  if(m.clusterId)
    w.uint32(26).string(m.clusterId)
  if(m.phase!==undefined)
    w.uint32(32).uint32(tags.PHASE_VALUES.indexOf(m.phase))
  if(m.members!=null&&m.members.length){
    w.uint32(42).fork()
    for(var i=0;i<m.members.length;++i)
      w.uint64(m.members[i])
    w.ldelim()
  }
  if(m.incarnation)
    w.uint32(50).string(m.incarnation)
  if(m.address)
    w.uint32(58).string(m.address)
  if(m.to)
    w.uint32(64).uint64(m.to)
  if(m.host)
    w.uint32(74).string(m.host)
  if(m.engine)
    w.uint32(82).string(m.engine)
  if(m.seed)
    w.uint32(90).string(m.seed)
  if(m.votesFrom)
    w.uint32(96).uint64(m.votesFrom)
  if(m.engineVersion)
    w.uint32(106).string(m.engineVersion)
  if(m.run!==undefined)
    w.uint32(114).string(m.run)
  if(m.extensions!=null&&m.extensions.length){
    for(var i=0;i<m.extensions.length;++i)
      w.uint32(122).string(m.extensions[i])
  }
  if(m.memoryBytes!==undefined)
    w.uint32(128).uint64(m.memoryBytes)
  if(m.known!==undefined)
    KnownLogs$encode(m.known,w.uint32(138).fork(),q+1).ldelim()
  if(m.commandVersion!==undefined)
    w.uint32(144).uint32(m.commandVersion)
  return w
}
function Hello$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={version:0,id:0,clusterId:"",phase:undefined,members:[],incarnation:"",address:"",to:0,host:"",engine:"",seed:"",votesFrom:0,memoryBytes:undefined,extensions:[],engineVersion:"",run:undefined,known:undefined,commandVersion:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.version=r.uint32()
        break
      }
      case 16:{
        m.id=r.uint64()
        break
      }
      case 26:{
        m.clusterId=r.string()
        break
      }
      case 32:{
        m.phase=tags.PHASE_VALUES[r.uint64()]??unknownValue("Phase")
        break
      }
      case 42:case 40:{
        if(!(m.members&&m.members.length))
          m.members=[]
        if((t&7)===2){
          var c2=r.uint32()+r.pos
          if(c2>r.len)
            throw RangeError("index out of range")
          r.len=c2
          while(r.pos<c2)
            m.members.push(r.uint64())
          if(r.pos!==c2)
            throw RangeError("index out of range")
          r.len=c
        }else
          m.members.push(r.uint64())
        break
      }
      case 50:{
        m.incarnation=r.string()
        break
      }
      case 58:{
        m.address=r.string()
        break
      }
      case 64:{
        m.to=r.uint64()
        break
      }
      case 74:{
        m.host=r.string()
        break
      }
      case 82:{
        m.engine=r.string()
        break
      }
      case 90:{
        m.seed=r.string()
        break
      }
      case 96:{
        m.votesFrom=r.uint64()
        break
      }
      case 128:{
        m.memoryBytes=r.uint64()
        break
      }
      case 122:{
        if(!(m.extensions&&m.extensions.length))
          m.extensions=[]
        m.extensions.push(r.string())
        break
      }
      case 106:{
        m.engineVersion=r.string()
        break
      }
      case 114:{
        m.run=r.string()
        break
      }
      case 138:{
        m.known=KnownLogs$decode(r,r.uint64(),undefined,n+1)
        break
      }
      case 144:{
        m.commandVersion=r.uint32()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  if(m.phase===undefined)
    throw missing("Hello.phase")
  return m
}

export const KnownLogsCodec: Codec<messages.KnownLogs> = new Codec(KnownLogs$encode, KnownLogs$decode);
function KnownLogs$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.logs!=null&&m.logs.length){
    for(var i=0;i<m.logs.length;++i)
      KnownLog$encode(m.logs[i],w.uint32(10).fork(),q+1).ldelim()
  }
  return w
}
function KnownLogs$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={logs:[]}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        if(!(m.logs&&m.logs.length))
          m.logs=[]
        m.logs.push(KnownLog$decode(r,r.uint64(),undefined,n+1))
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const KnownLogCodec: Codec<messages.KnownLog> = new Codec(KnownLog$encode, KnownLog$decode);
function KnownLog$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.id)
    w.uint32(8).uint64(m.id)
  if(m.incarnation)
    w.uint32(18).string(m.incarnation)
  if(m.writes)
    w.uint32(24).uint64(m.writes)
  return w
}
function KnownLog$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={id:0,incarnation:"",writes:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.id=r.uint64()
        break
      }
      case 18:{
        m.incarnation=r.string()
        break
      }
      case 24:{
        m.writes=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const TakenCodec: Codec<messages.Taken> = new Codec(Taken$encode, Taken$decode);
function Taken$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.address)
    w.uint32(10).string(m.address)
  if(m.incarnation)
    w.uint32(18).string(m.incarnation)
  return w
}
function Taken$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={address:"",incarnation:""}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.address=r.string()
        break
      }
      case 18:{
        m.incarnation=r.string()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const RefusedCodec: Codec<messages.Refused> = new Codec(Refused$encode, Refused$decode);
function Refused$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.reason)
    w.uint32(10).string(m.reason)
  if(m.removedAt!==undefined)
    w.uint32(16).uint64(m.removedAt)
  return w
}
function Refused$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={reason:"",removedAt:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.reason=r.string()
        break
      }
      case 16:{
        m.removedAt=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const GoodbyeCodec: Codec<messages.Goodbye> = new Codec(Goodbye$encode, Goodbye$decode);
function Goodbye$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  return w
}
function Goodbye$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const PingCodec: Codec<messages.Ping> = new Codec(Ping$encode, Ping$decode);
function Ping$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.answer)
    w.uint32(8).bool(m.answer)
  return w
}
function Ping$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={answer:false}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.answer=r.bool()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const FormCodec: Codec<messages.Form> = new Codec(Form$encode, Form$decode);
function Form$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.clusterId)
    w.uint32(10).string(m.clusterId)
  if(m.phase!==undefined)
    w.uint32(16).uint32(tags.PHASE_VALUES.indexOf(m.phase))
  if(m.members!=null&&m.members.length){
    w.uint32(26).fork()
    for(var i=0;i<m.members.length;++i)
      w.uint64(m.members[i])
    w.ldelim()
  }
  if(m.admission!==undefined)
    Admission$encode(m.admission,w.uint32(34).fork(),q+1).ldelim()
  return w
}
function Form$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={clusterId:"",phase:undefined,members:[],admission:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.clusterId=r.string()
        break
      }
      case 16:{
        m.phase=tags.PHASE_VALUES[r.uint64()]??unknownValue("Phase")
        break
      }
      case 26:case 24:{
        if(!(m.members&&m.members.length))
          m.members=[]
        if((t&7)===2){
          var c2=r.uint32()+r.pos
          if(c2>r.len)
            throw RangeError("index out of range")
          r.len=c2
          while(r.pos<c2)
            m.members.push(r.uint64())
          if(r.pos!==c2)
            throw RangeError("index out of range")
          r.len=c
        }else
          m.members.push(r.uint64())
        break
      }
      case 34:{
        m.admission=Admission$decode(r,r.uint64(),undefined,n+1)
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  if(m.phase===undefined)
    throw missing("Form.phase")
  return m
}

export const AdmissionCodec: Codec<messages.Admission> = new Codec(Admission$encode, Admission$decode);
function Admission$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.incarnation)
    w.uint32(10).string(m.incarnation)
  if(m.votesFrom)
    w.uint32(16).uint64(m.votesFrom)
  return w
}
function Admission$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={incarnation:"",votesFrom:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.incarnation=r.string()
        break
      }
      case 16:{
        m.votesFrom=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const FormResultCodec: Codec<messages.FormResult> = new Codec(FormResult$encode, FormResult$decode);
function FormResult$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.clusterId)
    w.uint32(10).string(m.clusterId)
  if(m.phase!==undefined)
    w.uint32(16).uint32(tags.PHASE_VALUES.indexOf(m.phase))
  if(m.removedAt)
    w.uint32(24).uint64(m.removedAt)
  if(m.votesFrom)
    w.uint32(32).uint64(m.votesFrom)
  if(m.current!==undefined)
    CurrentMembers$encode(m.current,w.uint32(42).fork(),q+1).ldelim()
  if(m.movedTo!==undefined)
    w.uint32(50).string(m.movedTo)
  return w
}
function FormResult$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={clusterId:"",phase:undefined,removedAt:0,votesFrom:0,current:undefined,movedTo:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.clusterId=r.string()
        break
      }
      case 16:{
        m.phase=tags.PHASE_VALUES[r.uint64()]??unknownValue("Phase")
        break
      }
      case 24:{
        m.removedAt=r.uint64()
        break
      }
      case 32:{
        m.votesFrom=r.uint64()
        break
      }
      case 42:{
        m.current=CurrentMembers$decode(r,r.uint64(),undefined,n+1)
        break
      }
      case 50:{
        m.movedTo=r.string()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  if(m.phase===undefined)
    throw missing("FormResult.phase")
  return m
}

export const CurrentMembersCodec: Codec<messages.CurrentMembers> = new Codec(CurrentMembers$encode, CurrentMembers$decode);
function CurrentMembers$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.index)
    w.uint32(8).uint64(m.index)
  if(m.ids!=null&&m.ids.length){
    w.uint32(18).fork()
    for(var i=0;i<m.ids.length;++i)
      w.uint64(m.ids[i])
    w.ldelim()
  }
  return w
}
function CurrentMembers$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={index:0,ids:[]}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.index=r.uint64()
        break
      }
      case 18:case 16:{
        if(!(m.ids&&m.ids.length))
          m.ids=[]
        if((t&7)===2){
          var c2=r.uint32()+r.pos
          if(c2>r.len)
            throw RangeError("index out of range")
          r.len=c2
          while(r.pos<c2)
            m.ids.push(r.uint64())
          if(r.pos!==c2)
            throw RangeError("index out of range")
          r.len=c
        }else
          m.ids.push(r.uint64())
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const FindingCodec: Codec<messages.Finding> = new Codec(Finding$encode, Finding$decode);
function Finding$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.index)
    w.uint32(8).uint64(m.index)
  if(m.kind!==undefined)
    w.uint32(24).uint32(tags.FINDING_KIND_VALUES.indexOf(m.kind))
  if(m.digest)
    w.uint32(37).fixed32(m.digest)
  if(m.detail)
    w.uint32(42).string(m.detail)
  if(m.asks)
    w.uint32(48).bool(m.asks)
  if(m.database)
    w.uint32(56).uint64(m.database)
  if(m.quarantinedCount!==undefined)
    w.uint32(64).uint32(m.quarantinedCount)
  return w
}
function Finding$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={index:0,kind:undefined,digest:0,detail:"",asks:false,database:0,quarantinedCount:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.index=r.uint64()
        break
      }
      case 24:{
        m.kind=tags.FINDING_KIND_VALUES[r.uint64()]??unknownValue("FindingKind")
        break
      }
      case 37:{
        m.digest=r.fixed32()
        break
      }
      case 42:{
        m.detail=r.string()
        break
      }
      case 48:{
        m.asks=r.bool()
        break
      }
      case 56:{
        m.database=r.uint64()
        break
      }
      case 64:{
        m.quarantinedCount=r.uint32()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  if(m.kind===undefined)
    throw missing("Finding.kind")
  return m
}

export const ContentReportCodec: Codec<messages.ContentReport> = new Codec(ContentReport$encode, ContentReport$decode);
function ContentReport$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.index)
    w.uint32(8).uint64(m.index)
  if(m.term)
    w.uint32(16).uint64(m.term)
  if(m.isInitiator)
    w.uint32(24).bool(m.isInitiator)
  if(m.digests!=null&&m.digests.length){
    for(var i=0;i<m.digests.length;++i)
      DatabaseDigest$encode(m.digests[i],w.uint32(34).fork(),q+1).ldelim()
  }
  if(m.asks)
    w.uint32(40).bool(m.asks)
  if(m.next!==undefined)
    w.uint32(48).uint64(m.next)
  return w
}
function ContentReport$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={index:0,term:0,isInitiator:false,digests:[],asks:false,next:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.index=r.uint64()
        break
      }
      case 16:{
        m.term=r.uint64()
        break
      }
      case 24:{
        m.isInitiator=r.bool()
        break
      }
      case 34:{
        if(!(m.digests&&m.digests.length))
          m.digests=[]
        m.digests.push(DatabaseDigest$decode(r,r.uint64(),undefined,n+1))
        break
      }
      case 40:{
        m.asks=r.bool()
        break
      }
      case 48:{
        m.next=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const DatabaseDigestCodec: Codec<messages.DatabaseDigest> = new Codec(DatabaseDigest$encode, DatabaseDigest$decode);
function DatabaseDigest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.database)
    w.uint32(8).uint64(m.database)
  if(m.digest)
    w.uint32(18).string(m.digest)
  if(m.isCopy!==undefined)
    w.uint32(24).bool(m.isCopy)
  return w
}
function DatabaseDigest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={database:0,digest:"",isCopy:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.database=r.uint64()
        break
      }
      case 18:{
        m.digest=r.string()
        break
      }
      case 24:{
        m.isCopy=r.bool()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const RaftMessagesCodec: Codec<messages.RaftMessages> = new Codec(RaftMessages$encode, RaftMessages$decode);
function RaftMessages$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.group)
    w.uint32(8).uint64(m.group)
  if(m.messages!=null&&m.messages.length){
    for(var i=0;i<m.messages.length;++i)
      RaftMessage$encode(m.messages[i],w.uint32(18).fork(),q+1).ldelim()
  }
  if(m.clockMs)
    w.uint32(24).uint64(m.clockMs)
  if(m.lowSpace)
    w.uint32(32).bool(m.lowSpace)
  if(m.logWrites!==undefined)
    w.uint32(40).uint64(m.logWrites)
  if(m.capacityBytes!==undefined)
    w.uint32(48).uint64(m.capacityBytes)
  if(m.heldImages!==undefined)
    w.uint32(56).uint64(m.heldImages)
  return w
}
function RaftMessages$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={group:0,messages:[],clockMs:0,lowSpace:false,logWrites:undefined,capacityBytes:undefined,heldImages:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.group=r.uint64()
        break
      }
      case 18:{
        if(!(m.messages&&m.messages.length))
          m.messages=[]
        m.messages.push(RaftMessage$decode(r,r.uint64(),undefined,n+1))
        break
      }
      case 24:{
        m.clockMs=r.uint64()
        break
      }
      case 32:{
        m.lowSpace=r.bool()
        break
      }
      case 40:{
        m.logWrites=r.uint64()
        break
      }
      case 48:{
        m.capacityBytes=r.uint64()
        break
      }
      case 56:{
        m.heldImages=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const RaftMessageCodec: Codec<messages.RaftMessage> = new Codec(RaftMessage$encode, RaftMessage$decode);
function RaftMessage$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.kind!==undefined)
    w.uint32(8).uint32(tags.RAFT_MESSAGE_KIND_VALUES.indexOf(m.kind))
  if(m.from)
    w.uint32(16).uint64(m.from)
  if(m.to)
    w.uint32(24).uint64(m.to)
  if(m.term)
    w.uint32(32).uint64(m.term)
  if(m.index)
    w.uint32(40).uint64(m.index)
  if(m.logTerm)
    w.uint32(48).uint64(m.logTerm)
  if(m.commit)
    w.uint32(56).uint64(m.commit)
  if(m.hintIndex)
    w.uint32(64).uint64(m.hintIndex)
  if(m.hintTerm)
    w.uint32(72).uint64(m.hintTerm)
  if(m.context)
    w.uint32(80).uint64(m.context)
  if(m.rejected)
    w.uint32(88).bool(m.rejected)
  if(m.preVote)
    w.uint32(96).bool(m.preVote)
  if(m.transfer)
    w.uint32(104).bool(m.transfer)
  if(m.entries!=null&&m.entries.length){
    for(var i=0;i<m.entries.length;++i)
      LogEntry$encode(m.entries[i],w.uint32(114).fork(m.entries[i].payload.length),q+1).ldelim()
  }
  if(m.receiving)
    w.uint32(120).bool(m.receiving)
  if(m.awaitsCommit)
    w.uint32(128).bool(m.awaitsCommit)
  return w
}
function RaftMessage$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={kind:undefined,from:0,to:0,term:0,index:0,logTerm:0,commit:0,hintIndex:0,hintTerm:0,context:0,rejected:false,preVote:false,transfer:false,entries:[],receiving:false,awaitsCommit:false}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.kind=tags.RAFT_MESSAGE_KIND_VALUES[r.uint64()]??unknownValue("RaftMessageKind")
        break
      }
      case 16:{
        m.from=r.uint64()
        break
      }
      case 24:{
        m.to=r.uint64()
        break
      }
      case 32:{
        m.term=r.uint64()
        break
      }
      case 40:{
        m.index=r.uint64()
        break
      }
      case 48:{
        m.logTerm=r.uint64()
        break
      }
      case 56:{
        m.commit=r.uint64()
        break
      }
      case 64:{
        m.hintIndex=r.uint64()
        break
      }
      case 72:{
        m.hintTerm=r.uint64()
        break
      }
      case 80:{
        m.context=r.uint64()
        break
      }
      case 88:{
        m.rejected=r.bool()
        break
      }
      case 96:{
        m.preVote=r.bool()
        break
      }
      case 104:{
        m.transfer=r.bool()
        break
      }
      case 114:{
        if(!(m.entries&&m.entries.length))
          m.entries=[]
        m.entries.push(LogEntry$decode(r,r.uint64(),undefined,n+1))
        break
      }
      case 120:{
        m.receiving=r.bool()
        break
      }
      case 128:{
        m.awaitsCommit=r.bool()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  if(m.kind===undefined)
    throw missing("RaftMessage.kind")
  return m
}

export const LogEntryCodec: Codec<messages.LogEntry> = new Codec(LogEntry$encode, LogEntry$decode);
function LogEntry$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.index)
    w.uint32(8).uint64(m.index)
  if(m.term)
    w.uint32(16).uint64(m.term)
  if(m.kind!=="command")
    w.uint32(24).uint32(tags.LOG_ENTRY_KIND_VALUES.indexOf(m.kind))
  if(m.payload.length>0)
    w.uint32(34).bytes(m.payload)
  return w
}
function LogEntry$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={index:0,term:0,kind:"command",payload:NO_BYTES}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.index=r.uint64()
        break
      }
      case 16:{
        m.term=r.uint64()
        break
      }
      case 24:{
        m.kind=tags.LOG_ENTRY_KIND_VALUES[r.uint64()]??"unknown"
        break
      }
      case 34:{
        m.payload=r.bytes()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const SnapshotFrameCodec: Codec<messages.SnapshotFrame> = new Codec(SnapshotFrame$encode, SnapshotFrame$decode);
function SnapshotFrame$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.body.kind==="request")
    GetSnapshot$encode(m.body.request,w.uint32(10).fork(),q+1).ldelim()
  if(m.body.kind==="manifest")
    SnapshotManifest$encode(m.body.manifest,w.uint32(18).fork(),q+1).ldelim()
  if(m.body.kind==="refusal")
    SnapshotRefusal$encode(m.body.refusal,w.uint32(26).fork(),q+1).ldelim()
  if(m.body.kind==="keepAlive")
    KeepAlive$encode(m.body.keepAlive,w.uint32(34).fork(),q+1).ldelim()
  if(m.body.kind==="getHashes")
    Chunk$encode(m.body.getHashes,w.uint32(42).fork(),q+1).ldelim()
  if(m.body.kind==="hashes")
    ChunkData$encode(m.body.hashes,w.uint32(50).fork(m.body.hashes.data.length),q+1).ldelim()
  if(m.body.kind==="getPages")
    GetPages$encode(m.body.getPages,w.uint32(58).fork(),q+1).ldelim()
  if(m.body.kind==="pages")
    ChunkData$encode(m.body.pages,w.uint32(66).fork(m.body.pages.data.length),q+1).ldelim()
  return w
}
function SnapshotFrame$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={body:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.body={kind:"request",request:GetSnapshot$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      case 18:{
        m.body={kind:"manifest",manifest:SnapshotManifest$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      case 26:{
        m.body={kind:"refusal",refusal:SnapshotRefusal$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      case 34:{
        m.body={kind:"keepAlive",keepAlive:KeepAlive$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      case 42:{
        m.body={kind:"getHashes",getHashes:Chunk$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      case 50:{
        m.body={kind:"hashes",hashes:ChunkData$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      case 58:{
        m.body={kind:"getPages",getPages:GetPages$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      case 66:{
        m.body={kind:"pages",pages:ChunkData$decode(r,r.uint64(),undefined,n+1)}
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  if(m.body===undefined)
    throw missing("SnapshotFrame.body")
  return m
}

export const GetSnapshotCodec: Codec<messages.GetSnapshot> = new Codec(GetSnapshot$encode, GetSnapshot$decode);
function GetSnapshot$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.version)
    w.uint32(8).uint32(m.version)
  if(m.clusterId!==undefined)
    w.uint32(18).string(m.clusterId)
  if(m.from)
    w.uint32(24).uint64(m.from)
  if(m.to)
    w.uint32(32).uint64(m.to)
  if(m.atLeast)
    w.uint32(40).uint64(m.atLeast)
  if(m.begun)
    w.uint32(50).string(m.begun)
  if(m.database!==undefined)
    w.uint32(56).uint64(m.database)
  return w
}
function GetSnapshot$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={version:0,clusterId:undefined,from:0,to:0,atLeast:0,begun:"",database:undefined}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.version=r.uint32()
        break
      }
      case 18:{
        m.clusterId=r.string()
        break
      }
      case 24:{
        m.from=r.uint64()
        break
      }
      case 32:{
        m.to=r.uint64()
        break
      }
      case 40:{
        m.atLeast=r.uint64()
        break
      }
      case 50:{
        m.begun=r.string()
        break
      }
      case 56:{
        m.database=r.uint64()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const SnapshotManifestCodec: Codec<messages.WireSnapshotManifest> = new Codec(SnapshotManifest$encode, SnapshotManifest$decode);
function SnapshotManifest$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.id)
    w.uint32(10).string(m.id)
  if(m.index)
    w.uint32(16).uint64(m.index)
  if(m.term)
    w.uint32(24).uint64(m.term)
  if(m.configuration)
    w.uint32(34).string(m.configuration)
  if(m.bytes)
    w.uint32(40).uint64(m.bytes)
  if(m.chunks!=null&&m.chunks.length){
    w.uint32(50).fork()
    for(var i=0;i<m.chunks.length;++i)
      w.fixed32(m.chunks[i])
    w.ldelim()
  }
  if(m.digest)
    w.uint32(58).string(m.digest)
  return w
}
function SnapshotManifest$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={id:"",index:0,term:0,configuration:"",bytes:0,chunks:[],digest:""}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.id=r.string()
        break
      }
      case 16:{
        m.index=r.uint64()
        break
      }
      case 24:{
        m.term=r.uint64()
        break
      }
      case 34:{
        m.configuration=r.string()
        break
      }
      case 40:{
        m.bytes=r.uint64()
        break
      }
      case 50:case 53:{
        if(!(m.chunks&&m.chunks.length))
          m.chunks=[]
        if((t&7)===2){
          var c2=r.uint32()+r.pos
          if(c2>r.len)
            throw RangeError("index out of range")
          r.len=c2
          while(r.pos<c2)
            m.chunks.push(r.fixed32())
          if(r.pos!==c2)
            throw RangeError("index out of range")
          r.len=c
        }else
          m.chunks.push(r.fixed32())
        break
      }
      case 58:{
        m.digest=r.string()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const SnapshotRefusalCodec: Codec<messages.SnapshotRefusal> = new Codec(SnapshotRefusal$encode, SnapshotRefusal$decode);
function SnapshotRefusal$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.reason)
    w.uint32(10).string(m.reason)
  return w
}
function SnapshotRefusal$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={reason:""}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 10:{
        m.reason=r.string()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const KeepAliveCodec: Codec<messages.KeepAlive> = new Codec(KeepAlive$encode, KeepAlive$decode);
function KeepAlive$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  return w
}
function KeepAlive$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ChunkCodec: Codec<messages.Chunk> = new Codec(Chunk$encode, Chunk$decode);
function Chunk$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.chunk)
    w.uint32(8).uint32(m.chunk)
  return w
}
function Chunk$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={chunk:0}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.chunk=r.uint32()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const GetPagesCodec: Codec<messages.GetPages> = new Codec(GetPages$encode, GetPages$decode);
function GetPages$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.chunk)
    w.uint32(8).uint32(m.chunk)
  if(m.pages!=null&&m.pages.length){
    w.uint32(18).fork()
    for(var i=0;i<m.pages.length;++i)
      w.uint32(m.pages[i])
    w.ldelim()
  }
  return w
}
function GetPages$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={chunk:0,pages:[]}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.chunk=r.uint32()
        break
      }
      case 18:case 16:{
        if(!(m.pages&&m.pages.length))
          m.pages=[]
        if((t&7)===2){
          var c2=r.uint32()+r.pos
          if(c2>r.len)
            throw RangeError("index out of range")
          r.len=c2
          while(r.pos<c2)
            m.pages.push(r.uint32())
          if(r.pos!==c2)
            throw RangeError("index out of range")
          r.len=c
        }else
          m.pages.push(r.uint32())
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}

export const ChunkDataCodec: Codec<messages.ChunkData> = new Codec(ChunkData$encode, ChunkData$decode);
function ChunkData$encode(m,w,q){
  if(q===undefined)q=0
  if(q>util.recursionLimit)
    throw Error("max depth exceeded")
  if(m.chunk)
    w.uint32(8).uint32(m.chunk)
  if(m.data.length>0)
    w.uint32(18).bytes(m.data)
  return w
}
function ChunkData$decode(r,l,e,n){
  if(n===undefined)n=0
  if(n>Reader.recursionLimit)
    throw Error("maximum nesting depth exceeded")
  var c,m
  if(l===undefined)
    c=r.len
  else{
    c=r.pos+l
    if(c>r.len)
      throw RangeError("index out of range")
    l=r.len
    r.len=c
  }
  m={chunk:0,data:NO_BYTES}
  while(r.pos<c){
    var t=r.tag()
    switch(t){
      case 8:{
        m.chunk=r.uint32()
        break
      }
      case 18:{
        m.data=r.bytes()
        break
      }
      default:
      r.skipType(t&7,n)
      break
    }
  }
  if(l!==undefined){
    if(r.pos!==c)
      throw RangeError("index out of range")
    r.len=l
  }
  return m
}
